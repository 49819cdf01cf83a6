//! Tests of functions that `#[async_trait]` has rewritten.

use quote::quote;

use super::{assert_in, expand_to_line};

#[test]
fn an_async_trait_method_expands_entirely_inside_its_boxed_future() {
    let expansion = expand_to_line(
        quote!(name = "orders.ship", key = (self.shop, id, a)),
        quote! {
            fn ship<'life0, 'life1, 'async_trait>(&'life0 self, mut __arg1: (u8, u8), id: u64, name: &'life1 str, __arg4: u8)
                -> ::core::pin::Pin<Box<dyn ::core::future::Future<Output = Result<u64, E>> + ::core::marker::Send + 'async_trait>>
            where
                'life0: 'async_trait,
            {
                Box::pin(async move {
                    if let ::core::option::Option::Some(__ret) = ::core::option::Option::None::<Result<u64, E>> {
                        #[allow(unreachable_code)]
                        return __ret;
                    }
                    let __self = self;
                    let (a, mut b) = { let __arg1 = __arg1; __arg1 };
                    let mut id = id;
                    let __arg4 = __arg4;
                    let __ret: Result<u64, E> = { let kept = id; Ok(kept) };
                    #[allow(unreachable_code)]
                    __ret
                })
            }
        },
    );
    assert_in(
        &expansion,
        "{ Box::pin(async move { let (a, b) = { let __arg1 = __arg1; __arg1 }; let site = { static SITE",
    );
    assert_in(
        &expansion,
        "let call = call.key(&(&::idem::__private::KeyOnly(&self.shop), &id, &a)); let call = call .method(",
    );
    assert_in(&expansion, "}); let call = call.arg(&b); let call = call.arg(&name); let body = ");
    assert_in(&expansion, "return ret; } let __self = self; let __arg4 = __arg4; #[allow(");
    assert_in(&expansion, "let mut b = b;");
    assert_in(&expansion, "let mut id = id;");
    assert_in(&expansion, "'_body: { let __ret: Result<u64, E> = { let kept = id; Ok(kept) };");
    assert_in(&expansion, "call.run_pinned(&returns, body).await }) }");
    assert!(!expansion.contains("::Some(__ret)"), "{expansion}");
}

#[test]
fn an_unrecognized_async_trait_expansion_is_an_error() {
    let item = quote! {
        fn f<'async_trait>(id: u8) -> Pin<Box<dyn Future<Output = R> + Send + 'async_trait>> { made_otherwise(id) }
    };
    let error = crate::expand_idempotent(quote!(name = "n", key = id), item).expect_err("an error");
    assert_eq!(
        error.to_string(),
        "`#[idempotent]` does not support this version of `#[async_trait]`; use a native `async fn` in the trait"
    );
}
