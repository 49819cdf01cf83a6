//! A step that is called on `self` needs the fields of its scope and key in its caller.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use async_trait::async_trait;
use idem::{Engine, Error, ErrorKind, IdempotencyKey, idempotent};
use serde::Serialize;

#[derive(Clone, Serialize)]
struct User {
    id: u8,
    name: &'static str,
}

impl User {
    const fn id(&self) -> u8 {
        self.id
    }
}

#[derive(Clone)]
struct Importer {
    tenant: u8,
    tenant_name: &'static str,
    is_dry_run: bool,
    user: User,
    imports: Arc<AtomicU32>,
}

impl Importer {
    fn new() -> Self {
        let user = User { id: 1, name: "ada" };
        Self { tenant: 1, tenant_name: "acme", is_dry_run: false, user, imports: Arc::default() }
    }

    const fn tenant(&self) -> u8 {
        self.tenant
    }

    const fn id(&self) -> u8 {
        self.user.id
    }

    const fn key_of(&self, file: u8) -> u8 {
        self.tenant + file
    }

    #[idempotent(name = "write", scope = (self.tenant, self.is_dry_run), key = file)]
    async fn write(&self, file: u8) -> Result<u32, Error> {
        Ok(if self.is_dry_run { 0 } else { self.imports.fetch_add(1, SeqCst) + 1 })
    }

    #[idempotent(name = "keyed", key = (self.tenant, file), detach)]
    async fn keyed(&self, file: u8) -> Result<u32, Error> {
        Ok(0)
    }

    #[idempotent(name = "with_getter", scope = self.tenant(), key = file)]
    async fn with_getter(&self, file: u8) -> Result<u32, Error> {
        Ok(self.tenant.into())
    }

    #[idempotent(name = "with_helper", key = self.key_of(file))]
    async fn with_helper(&self, file: u8) -> Result<u32, Error> {
        Ok(0)
    }

    #[idempotent(name = "for_user", scope = self.user.id(), key = file)]
    async fn for_user(&self, file: u8) -> Result<u32, Error> {
        Ok(0)
    }

    #[idempotent(name = "for_user_id", scope = self.user.id, key = file)]
    async fn for_user_id(&self, file: u8) -> Result<u32, Error> {
        Ok(0)
    }

    #[idempotent(name = "compares", key = file, fingerprint = self.tenant)]
    async fn compares(&self, file: u8) -> Result<u32, Error> {
        Ok(0)
    }
}

/// Defines callers, each of which has the given options and calls one step.
macro_rules! callers {
    ($self:ident, $file:ident; $($name:ident $text:literal ($($options:tt)*) => $step:ident;)*) => {
        impl Importer {$(
            #[idempotent(name = $text, key = $file, $($options)*)]
            async fn $name(&$self, $file: u8) -> Result<u32, Error> {
                $self.$step($file).await
            }
        )*}
    };
}

callers! { self, file;
    plain "plain" () => write;
    without_mode "without_mode" (scope = self.tenant) => write;
    detached "detached" (detach) => keyed;
    above_getter "above_getter" () => with_getter;
    similar_name "similar_name" (scope = self.tenant_name) => with_getter;
    other_part "other_part" (scope = self.user.name) => for_user_id;
    skipped_part "skipped_part" (skip(self.user.name)) => for_user;

    scoped "scoped" (scope = (self.tenant, self.is_dry_run)) => write;
    skipping "skipping" (skip(self.tenant, self.is_dry_run)) => write;
    skipping_all "skipping_all" (skip(self)) => write;
    comparing "comparing" (fingerprint = self.tenant) => keyed;
    by_getter "by_getter" (scope = self.tenant()) => with_getter;
    by_nested_getter "by_nested_getter" (scope = self.id()) => for_user_id;
    by_part "by_part" (scope = self.user.id) => for_user;
    by_getter_of_part "by_getter_of_part" (scope = self.user.id()) => for_user_id;
    by_whole "by_whole" (fingerprint = self.user) => for_user_id;
    skipping_whole "skipping_whole" (skip(self.user)) => for_user_id;
    above_helper "above_helper" () => with_helper;
    above_fingerprint "above_fingerprint" () => compares;
}

#[track_caller]
fn assert_lacks(result: Result<u32, Error>, caller: &str, field: &str) {
    let error = result.unwrap_err();
    let message = error.to_string();
    assert_eq!(error.kind(), ErrorKind::Config, "{message}");
    assert!(message.contains(&format!("its caller `{caller}`")), "{message}");
    assert!(message.contains(&format!("`{field}` tells the calls of this step apart")), "{message}");
    // The first cure that a reader obeys must not hide a deployed caller's records.
    let skip = format!("`skip({field})`");
    let order = [&*skip, "retries again", "to the caller's scope", "`fingerprint`"].map(|text| message.find(text));
    assert!(order[0].is_some() && order.is_sorted(), "{message}");
}

#[tokio::test]
async fn a_step_refuses_a_caller_that_lacks_a_field_of_its_scope_or_key() {
    idem::test_engine!();
    let importer = Importer::new();
    assert_lacks(importer.plain(1).await, "plain", "self.is_dry_run");
    assert_lacks(importer.without_mode(1).await, "without_mode", "self.is_dry_run");
    assert_lacks(importer.detached(1).await, "detached", "self.tenant");
    assert_lacks(importer.above_getter(1).await, "above_getter", "self.tenant");
    assert_lacks(importer.similar_name(1).await, "similar_name", "self.tenant");
    assert_lacks(importer.other_part(1).await, "other_part", "self.user.id");
    assert_lacks(importer.skipped_part(1).await, "skipped_part", "self.user");
    assert_eq!(importer.imports.load(SeqCst), 0);

    // A stored result does not get past the rule either.
    assert_eq!(importer.write(1).await, Ok(1));
    assert_lacks(importer.plain(1).await, "plain", "self.is_dry_run");
}

#[tokio::test]
async fn the_fields_in_the_callers_scope_let_each_tenant_and_the_real_import_run() {
    idem::test_engine!();
    let importer = Importer::new();
    for (tenant, is_dry_run, imports) in [(1, true, 0), (1, false, 1), (2, false, 2), (2, false, 2)] {
        assert_eq!(Importer { tenant, is_dry_run, ..importer.clone() }.scoped(1).await, Ok(imports));
        assert_eq!(importer.imports.load(SeqCst), imports);
    }
}

#[tokio::test]
async fn skipping_the_fields_restores_a_caller_with_its_records() {
    idem::test_engine!();
    let call = Engine::current().operation("skipping").key(&1_u8);
    call.run(async |_| Ok::<_, Error>(7_u32)).await.unwrap();
    let importer = Importer::new();
    assert_eq!([importer.skipping(1).await, importer.skipping(2).await], [Ok(7), Ok(1)]);
}

#[tokio::test]
async fn a_caller_can_account_for_a_field_in_other_ways() {
    idem::test_engine!();
    let importer = Importer::new();
    assert_eq!(importer.skipping_all(1).await, Ok(1));
    assert_eq!(importer.comparing(1).await, Ok(0));
    assert_eq!(importer.by_getter(1).await, Ok(1));
    assert_eq!(importer.by_nested_getter(1).await, Ok(0));
    assert_eq!(importer.by_part(1).await, Ok(0));
    assert_eq!(importer.by_getter_of_part(1).await, Ok(0));
    assert_eq!(importer.by_whole(1).await, Ok(0));
    assert_eq!(importer.skipping_whole(1).await, Ok(0));
}

#[tokio::test]
async fn neither_a_helper_in_the_key_nor_a_fingerprint_binds_the_caller() {
    idem::test_engine!();
    let importer = Importer::new();
    assert_eq!([importer.above_helper(1).await, importer.above_fingerprint(1).await], [Ok(0), Ok(0)]);
}

struct Order {
    user: User,
    cents: u32,
}

impl Order {
    const fn new(id: u8, cents: u32) -> Self {
        Self { user: User { id, name: "ada" }, cents }
    }

    #[idempotent(name = "order.charge", scope = self.user.id(), key = (order, self.cents))]
    async fn charge(&self, order: u8) -> Result<u32, Error> {
        Ok(self.cents)
    }

    #[idempotent(name = "order.pay", scope = self.user.id(), key = order, fingerprint = self.cents)]
    async fn pay(&self, order: u8) -> Result<u32, Error> {
        self.charge(order).await
    }

    #[idempotent(name = "order.pay_as", scope = user, key = order, fingerprint = self.cents, skip(self.user))]
    async fn pay_as(&self, user: u8, order: u8) -> Result<u32, Error> {
        self.charge(order).await
    }

    #[idempotent(name = "order.close", scope = self.user.id, key = self.user.name, skip_all)]
    async fn close(&self) -> Result<u8, Error> {
        Ok(self.user.id)
    }
}

#[tokio::test]
async fn the_callers_cures_let_each_user_pay_and_refuse_a_changed_amount() {
    idem::test_engine!();
    assert_eq!([Order::new(1, 5).pay(1).await, Order::new(2, 6).pay(1).await], [Ok(5), Ok(6)]);
    assert_eq!(Order::new(1, 6).pay(1).await.unwrap_err().kind(), ErrorKind::Mismatch);
    assert_eq!([Order::new(1, 5).pay_as(1, 2).await, Order::new(2, 6).pay_as(2, 2).await], [Ok(5), Ok(6)]);
}

#[tokio::test]
async fn a_scope_with_skip_all_lets_each_user_run_a_method_whose_key_is_a_field() {
    idem::test_engine!();
    assert_eq!([Order::new(1, 5).close().await, Order::new(2, 5).close().await], [Ok(1), Ok(2)]);
}

/// Works for all tenants, and has a method with the name of a step.
struct Batch(Importer);

impl Batch {
    #[idempotent(name = "batch.run", key = file)]
    async fn run(&self, file: u8) -> Result<u32, Error> {
        self.write(file).await
    }

    async fn write(&self, file: u8) -> Result<u32, Error> {
        self.0.write(file).await
    }
}

impl Importer {
    #[idempotent(name = "for_others", key = file)]
    async fn for_others(&self, file: u8) -> Result<u32, Error> {
        self.other_tenant(2).write(file).await?;
        self.other_tenant(3).write(file).await
    }

    fn other_tenant(&self, tenant: u8) -> Self {
        Self { tenant, ..self.clone() }
    }

    #[idempotent(name = "wrapping", key = file)]
    async fn wrapping(&self, file: u8) -> Result<u32, Error> {
        Engine::current().operation("between").key(&file).run(async |_| self.keyed(file).await).await
    }
}

#[tokio::test]
async fn a_step_on_another_value_or_type_is_not_refused() {
    idem::test_engine!();
    let importer = Importer::new();
    assert_eq!(importer.for_others(1).await, Ok(2));
    assert_eq!(Batch(importer).run(1).await, Ok(3));
}

#[tokio::test]
async fn a_call_in_between_does_not_hide_the_caller() {
    idem::test_engine!();
    assert_lacks(Importer::new().wrapping(1).await, "wrapping", "self.tenant");
}

#[derive(IdempotencyKey)]
struct Shop(u8);

#[async_trait]
trait Close {
    async fn close(&self, day: u8) -> Result<u32, Error>;
}

#[async_trait]
impl Close for Shop {
    #[idempotent(name = "shop.close", key = day)]
    async fn close(&self, day: u8) -> Result<u32, Error> {
        self.count(day).await
    }
}

impl Shop {
    #[idempotent(name = "shop.count", scope = self, key = day)]
    async fn count(&self, day: u8) -> Result<u32, Error> {
        Ok(self.0.into())
    }
}

#[tokio::test]
async fn a_step_with_all_of_self_in_its_scope_refuses_a_caller_without_it() {
    idem::test_engine!();
    assert_lacks(Shop(1).close(1).await, "close", "self");
}
