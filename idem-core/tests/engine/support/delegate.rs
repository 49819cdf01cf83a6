//! Delegates the administrative API, for test stores that inject faults only into the other methods.

/// Inside `impl Store`, delegates `resolve`, `amend`, `read`, `inspect` and `list` to the store at `self.0.<field>`.
macro_rules! delegate_admin {
    ($field:ident) => {
        delegate_admin!($field without list);

        async fn list(&self, request: &idem_core::protocol::List) -> Result<idem_core::protocol::Page, StoreError> {
            self.0.$field.list(request).await
        }
    };
    ($field:ident without list) => {
        async fn resolve(
            &self,
            request: &idem_core::protocol::Resolve,
        ) -> Result<idem_core::protocol::ResolveReply, StoreError> {
            self.0.$field.resolve(request).await
        }

        async fn amend(
            &self,
            request: &idem_core::protocol::Amend,
        ) -> Result<idem_core::protocol::AmendReply, StoreError> {
            self.0.$field.amend(request).await
        }

        async fn read(&self, identity: &idem_core::Identity) -> Result<idem_core::protocol::Reading, StoreError> {
            self.0.$field.read(identity).await
        }

        async fn inspect(
            &self,
            identity: &idem_core::Identity,
        ) -> Result<idem_core::protocol::InspectReply, StoreError> {
            self.0.$field.inspect(identity).await
        }
    };
}
