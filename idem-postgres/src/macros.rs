//! Connects an adapter to the engine's transaction trait.

/// Makes a type that implements [`Adapter`](crate::Adapter) usable with `tx = tx` and `Call::run_in`.
///
/// After `impl Adapter<MyOrm> for MyTransaction`, write `impl_transaction!(MyOrm, MyTransaction);`. This is a macro
/// because the orphan rule forbids a blanket implementation.
#[macro_export]
macro_rules! impl_transaction {
    ($via:ty, $transaction:ty) => {
        const _: () = {
            use $crate::__private as __idem;

            impl __idem::Transaction<$via> for $transaction {
                async fn claim(&mut self, request: &__idem::Claim) -> __idem::Result<__idem::ClaimReply> {
                    __idem::claim::<$via, _>(self, request).await
                }

                async fn complete(&mut self, request: &__idem::Complete) -> __idem::Result<__idem::CompleteReply> {
                    __idem::complete::<$via, _>(self, request).await
                }

                async fn undo_call(&mut self, _: u32) -> __idem::Result<()> {
                    __idem::undo_call::<$via, _>(self).await
                }

                async fn find_call(&mut self, request: &__idem::Claim) -> __idem::Result<__idem::Finding> {
                    __idem::find_call::<$via, _>(self, request).await
                }

                async fn lock_call(&mut self, request: &__idem::Claim) -> __idem::Result<__idem::ClaimReply> {
                    __idem::lock_call::<$via, _>(self, request).await
                }

                async fn enter_call(
                    &mut self,
                    request: &__idem::Claim,
                    depth: u32,
                ) -> __idem::Result<__idem::ClaimReply> {
                    __idem::enter_call::<$via, _>(self, request, depth).await
                }

                async fn probe_call(
                    &mut self,
                    request: &__idem::Claim,
                ) -> __idem::Result<::core::option::Option<__idem::Cause>> {
                    __idem::probe_call::<$via, _>(self, request).await
                }

                async fn finish_call(
                    &mut self,
                    request: &__idem::Complete,
                    depth: u32,
                ) -> __idem::Result<__idem::CompleteReply> {
                    __idem::finish_call::<$via, _>(self, request, depth).await
                }

                async fn enter_keyless_call(&mut self, depth: u32) -> __idem::Result<bool> {
                    __idem::enter_keyless_call::<$via, _>(self, depth).await
                }

                async fn finish_keyless_call(&mut self, depth: u32) -> __idem::Result<()> {
                    __idem::finish_keyless_call::<$via, _>(self, depth).await
                }

                async fn roll_back_call(&mut self, depth: u32) -> __idem::Result<()> {
                    __idem::roll_back_call::<$via, _>(self, depth).await
                }
            }
        };
    };
}
