//! Tests of which fields of `self` the compiler is asked to check. `tests/macros` compiles the checks themselves.

use crate::fields::Place;
use crate::operation::Operation;
use crate::safety::receiver::unaccounted;

const METHOD: &str = "async fn f(&self, id: u8, note: u8) -> R";

/// Asserts which fields are checked in a method with these attribute arguments and this body.
#[track_caller]
fn assert_checked(args: &str, body: &str, expected: &[&str]) {
    let parsed = syn::parse_str(&format!("name = \"n\", {args}")).unwrap();
    let operation = Operation::new(parsed, syn::parse_str(&format!("{METHOD} {{ {body} }}")).unwrap()).unwrap();
    crate::safety::check(&operation).unwrap();
    let checked: Vec<_> = unaccounted(&operation).iter().map(Place::text).collect();
    assert_eq!(checked, expected, "#[idempotent({args})] {{ {body} }}");
}

#[track_caller]
fn assert_read(body: &str, expected: &[&str]) {
    assert_checked("key = id", body, expected);
}

fn error(args: &str, signature: &str) -> String {
    let args = format!("name = \"n\", {args}").parse().unwrap();
    crate::expand_idempotent(args, format!("{signature} {{}}").parse().unwrap()).unwrap_err().to_string()
}

#[test]
fn a_field_is_found_once_in_any_expression() {
    for body in [
        "self.a + self.a",
        "__self.a",
        "self.a.len()",
        "self.a.parse::<u8>()",
        "self.a.await.b",
        "self.a?.b",
        "self.a[0].b",
        "(self.a)(1)",
        "S { b: 1, ..self.a }",
        "spawn(async move { || self.a })",
        "format!(\"{}\", self.a)",
        "json!({ self.a: ::b::C })",
        "info!(%self.a, \"sent\")",
        "if !(self.a) {}",
        "if self.a == 1 {}",
        "if self.a <= 1 {}",
        "if self.a >= 1 {}",
        "if self.a != 1 {}",
        "match id { _ if self.a => {} }",
        "#[allow(unused)] let b = self.a;",
        "let f: fn(u8) = self.a;",
    ] {
        assert_read(body, &["self.a"]);
    }
    assert_read("self.a.b.r#type", &["self.a.b.r#type"]);
    assert_read("self.0.1.2.len() + self.1.0.a", &["self.0.1.2", "self.1.0.a"]);
    assert_read("self.a..self.b; self.0..=self.1; self.c..id", &["self.a", "self.b", "self.0", "self.1", "self.c"]);
}

#[test]
fn a_field_is_found_behind_a_dereference_or_a_clone() {
    for body in [
        "(*self).a",
        "(&mut **self).a.len()",
        "if !(*self).a {}",
        "f(&mut (*self).a)",
        "match id { _ => (*self).a }",
        "if id {} (*self).a",
        "self.clone().a",
        "self.a.clone().b",
        "let &Self { a, .. } = self;",
        "let &mut Self { a, .. } = self;",
    ] {
        assert_read(body, &["self.a"]);
    }
    // These fields belong to another value.
    for body in ["f(*self).a", "f::<u8>(self).a", "m!(self).a", "f()(self).a", "f?(self).a", "(self, id).0"] {
        assert_read(body, &[]);
    }
    assert_read("(*self).a = 1; self.clone().b(); self.as_ref().c", &[]);
    assert_checked("key = id, scope = (*self).a", "(self.a, self.b)", &["self.b"]);
    assert_checked("key = id, fingerprint = self.clone().normalized()", "self.a", &[]);
}

#[test]
fn methods_paths_and_passing_self_read_no_field() {
    for body in ["self.a()", "self.a::<u8>().b", "self::a.b", "use a::{self, b};", "f(self)", "self.await", "b.a"] {
        assert_read(body, &[]);
    }
}

#[test]
fn an_assignment_reads_only_its_right_side() {
    for operator in ["=", "=-", "+=", "-=", "*=", "/=", "%=", "&=", "|=", "^=", "<<=", ">>="] {
        assert_read(&format!("self.total {operator} self.rate;"), &["self.rate"]);
    }
    assert_read("self.rows[self.next].total = 1;", &["self.next"]);
    assert_read("*self = S; (self.a, self.b) = self.c; if id {} (self.d, _) = pair;", &["self.c"]);
    assert_read("*slot(self.a) = 1;", &["self.a"]);
    assert_read("self.total += 1; self.total", &["self.total"]);
}

#[test]
fn conditional_code_is_left_out_and_the_code_after_it_is_not() {
    for body in [
        "#[cfg(x)] let b = self.b; self.a",
        "#[cfg(x)] #[allow(unused)] self.b.send(); self.a",
        "#[cfg(x)] if self.b {} else { self.c } f(self.a);",
        "#[cfg_attr(x, cfg(y))] { self.b } self.a",
        "match id { #[cfg(x)] 1 => self.b, #[cfg(x)] 2 => { self.c } _ => self.a }",
        "S { #[cfg(x)] b: self.b, a: self.a }",
        "f(#[cfg(x)] g(self.b), self.a, #[cfg(x)] self.c)",
        "{ #![cfg(x)] f(); self.b } self.a",
        "cfg_select! { x => self.b, _ => self.c } self.a",
        "cfg_if::cfg_if! { if #[cfg(x)] { self.b } else { self.c } } self.a",
        "choose! { if #[cfg(x)] { self.b } else { self.c } } self.a",
        "choose! { #[cfg(x)] => self.b } self.a",
    ] {
        assert_read(body, &["self.a"]);
    }
}

#[test]
fn nested_definitions_and_quoted_code_are_left_out() {
    for body in [
        "impl S { fn g(&self) -> A<{ N }> { self.b } } self.a",
        "trait T { fn g(&self); fn h(&self) { self.b } } self.a",
        "mock! { fn g(&self) => self.b } self.a",
        "macro_rules! m { () => { self.b } } self.a",
        "(stringify!(self.b), quote!(self.c), self.a)",
    ] {
        assert_read(body, &["self.a"]);
    }
}

#[test]
fn destructuring_reads_the_fields_that_it_binds() {
    assert_read("let Self { a, b: _, c: ref d, #[cfg(x)] e, .. } = self; self.f", &["self.a", "self.c", "self.f"]);
    assert_read("let S { a: A { b, .. }, c: C::D(e) } = &mut *self;", &["self.a.b", "self.c"]);
    assert_read("let Self(_, a, .., b) = self.clone();", &["self.1"]);
    assert_read("let Config { url, .. } = &self.config;", &["self.config.url"]);
    // These patterns may name a variant, whose fields are not fields of the value.
    assert_read("let Live { url } = self.a else { return };", &["self.a"]);
    assert_read("if let Live { url } = self.a {}", &["self.a"]);
    assert_read("let Ok(url) = self.a;", &["self.a"]);
    assert_read("let Config { url } = self.a.load();", &["self.a"]);
}

#[test]
fn matching_or_comparing_self_reads_all_of_it() {
    for body in ["match *self {}", "if let Self::A = self {}", "let Self::A = self else {};", "*self == A", "self != a"]
    {
        assert_read(body, &["self"]);
        assert_checked("key = id, scope = self.name()", body, &[]);
    }
}

#[test]
fn the_attribute_accounts_for_the_fields_that_it_names() {
    let body = "(self.tenant, self.config.tenant, self.config.url)";
    let all = ["self.tenant", "self.config.tenant", "self.config.url"];
    for (args, expected) in [
        ("key = id, skip_all", &all[..]),
        (
            "key = id, engine = self.config, policy = self.config, recover = f(self.tenant), recover_after = \"5m\"",
            &all,
        ),
        ("key = id, scope = tenant_of(self)", &all),
        ("key = id, fingerprint = self::hash(note)", &all),
        ("key = (self.tenant, id)", &all[1..]),
        ("key = id, scope = self.tenant.as_str()", &all[1..]),
        ("key = id, fingerprint = (self.tenant, note)", &all[1..]),
        ("key = id, scope = self.tenant()", &all[2..]),
        ("key = id, scope = self.config.tenant(), skip(self.tenant)", &all[2..]),
        ("key = id, scope = self.config.tenant, skip(self.config)", &all[..1]),
        ("key = id, fingerprint = self.config.clone()", &all[..1]),
        ("key = id, fingerprint = self.config.as_ref()", &all[..1]),
        ("key = id, skip_all, skip(self.config, self.tenant)", &[]),
        ("key = id, skip_all, skip(self)", &[]),
        ("key = id, fingerprint = note, skip(self)", &[]),
        ("key = id, fingerprint = json!(self)", &[]),
        ("key = (&self, id)", &[]),
        ("key = id, scope = *self", &[]),
    ] {
        assert_checked(args, body, expected);
    }
    assert_checked("key = id, recover = f(self.tenant), recover_after = \"5m\"", "", &[]);
}

#[test]
fn a_part_of_a_field_does_not_account_for_the_whole() {
    assert_checked("key = id, scope = self.config.tenant", "f(&self.config)", &["self.config"]);
    assert_checked("key = id, skip(self.0.1)", "(self.0.1.2, self.0.0, self.0)", &["self.0.0", "self.0"]);
}

#[test]
fn a_skip_that_would_have_no_effect_is_rejected() {
    assert_eq!(
        error("key = id, skip(self.url)", "async fn f(id: u8) -> R"),
        "this function has no `self`, so it cannot skip `self.url`"
    );
    for args in ["key = self", "key = id, scope = self.a.b", "key = id, fingerprint = self.a"] {
        let error = error(&format!("{args}, skip(self.a.b)"), METHOD);
        assert!(error.starts_with("`skip` cannot remove `self.a.b` from the key"), "{args}: {error}");
    }
    for field in ["note.a", "self.a()", "self.a[0]", "self.", "self.1e3"] {
        let error = error(&format!("key = id, skip({field})"), METHOD);
        assert!(error.starts_with("expected an argument or a field of `self`"), "{field}: {error}");
    }
}

#[test]
fn a_suggested_skip_keeps_the_skipped_fields() {
    let error = error("key = id, skip(self.url)", "async fn f(&self, id: u8, out: &mut u8) -> R");
    assert!(error.contains("write `skip(out, self.url)`"), "{error}");
}
