//! Tests of the rules that reject a function which would skip or repeat its work, and of the functions that they must
//! let through.

use proc_macro2::TokenStream;
use quote::quote;

/// Returns the attribute's error, or the expansion if that contains an error for the compiler to finish.
fn error(args: TokenStream, item: &TokenStream) -> Option<String> {
    match crate::expand_idempotent(args, item.clone()) {
        Ok(tokens) => Some(tokens.to_string()).filter(|tokens| tokens.contains("compile_error")),
        Err(error) => Some(error.to_string()),
    }
}

#[track_caller]
fn assert_rejected(args: TokenStream, item: &TokenStream, part: &str) {
    let context = format!("#[idempotent({args})] {item}");
    let message = error(args, item).unwrap_or_else(|| panic!("accepted: {context}"));
    assert!(message.contains(part), "no `{part}` for {context}: {message}");
}

#[track_caller]
fn assert_accepted(args: TokenStream, item: &TokenStream) {
    let context = format!("#[idempotent({args})] {item}");
    assert_eq!(error(args, item), None, "{context}");
}

#[test]
fn a_function_that_must_not_repeat_needs_a_name() {
    let item = quote! { async fn f(db: &Db, id: u8) -> R { todo!() } };
    for (option, keyword) in [
        (quote!(at_most_once), "at_most_once"),
        (quote!(recover = find(id), recover_after = "5m"), "recover"),
        (quote!(unknown = is_timeout), "unknown"),
        (quote!(tx = db), "tx"),
    ] {
        assert_rejected(quote!(key = id, #option), &item, &format!("`{keyword}` requires a `name`"));
        assert_accepted(quote!(name = "n", key = id, #option), &item);
    }
    assert_accepted(quote!(key = id, keep = is_final, reject = is_invalid, detach), &item);
}

#[test]
fn a_borrowed_transaction_needs_tx_or_outside_tx() {
    for ty in [
        quote!(&mut Transaction<'_, Postgres>),
        quote!(&mut sqlx::PgTransaction<'static>),
        quote!(&tokio_postgres::Transaction<'_>),
        quote!(&deadpool_postgres::Transaction<'_>),
        quote!(&DatabaseTransaction),
        quote!(Arc<DatabaseTransaction>),
        quote!(Arc<Mutex<Transaction<'static, Postgres>>>),
        quote!(Option<&mut Transaction<'_, MySql>>),
        quote!(&mut Option<Transaction<'_, Sqlite>>),
        quote!((&Mailer, &mut Transaction<'_>)),
        quote!(&mut Store::Tx<'_>),
        quote!(&mut DbTxn),
        quote!(&mut Tx),
        quote!(&mut PgConnection),
        quote!(&mut AsyncPgConnection),
        quote!(&mut Object<AsyncMysqlConnection>),
        quote!(&mut PoolConnection<Postgres>),
    ] {
        let item = quote! { async fn f(db: #ty, id: u8) -> R { todo!() } };
        for skip in [quote!(skip(db)), quote!(skip_all), quote!(fingerprint = id)] {
            assert_rejected(quote!(key = id, #skip), &item, "write `tx = db` to commit both together");
            assert_accepted(quote!(key = id, #skip, outside_tx(db)), &item);
        }
        assert_accepted(quote!(key = id, outside_tx(db)), &item);
    }
}

#[test]
fn the_error_for_a_mutable_transaction_suggests_tx_and_not_skip() {
    for ty in [quote!(Transaction<'_>), quote!(sqlx::Transaction<'_, Postgres>), quote!(PgConnection)] {
        let message = error(quote!(key = id), &quote! { async fn f(tx: &mut #ty, id: u8) -> R { todo!() } }).unwrap();
        assert!(message.contains("write `tx = tx`") && !message.contains("skip("), "{message}");
    }
}

#[test]
fn tx_covers_only_the_transaction_that_it_names() {
    let item = quote! { async fn f(a: &mut PgConnection, b: &mut PgConnection, id: u8) -> R { todo!() } };
    let with = |args: TokenStream| quote!(name = "n", key = id, tx = a, #args);
    assert_rejected(with(quote!(skip(b))), &item, "make all writes in the transaction that `tx` names");
    assert_rejected(with(quote!(outside_tx(a, b))), &item, "cannot both name `a`");
    assert_rejected(with(quote!(outside_tx(c))), &item, "this function has no argument `c`");
    assert_accepted(with(quote!(outside_tx(b))), &item);
}

#[test]
fn clients_executors_closures_and_domain_types_are_not_transactions() {
    for ty in [
        quote!(&PgPool),
        quote!(&DatabaseConnection),
        quote!(&Pool<AsyncPgConnection>),
        quote!(&mut MultiplexedConnection),
        quote!(&mut deadpool_redis::Connection),
        quote!(&mut tokio_postgres::Client),
        quote!(impl PgExecutor<'_>),
        quote!(&mut impl GenericClient),
        quote!(&mut Tx),
        quote!(impl AsyncFnOnce(&mut Transaction<'_>)),
        quote!(&dyn Fn(&mut PgConnection)),
        quote!(fn(&Transaction<'_>)),
        quote!(Transaction<'_, Postgres>),
        quote!(&Transaction),
        quote!(&mut Transaction),
        quote!(&[BankTransaction]),
        quote!(&Ctx<'_>),
    ] {
        let item = quote! { async fn f<Tx>(db: #ty, other: Tx, id: u8) -> R { todo!() } };
        assert_accepted(quote!(key = id, skip(db)), &item);
    }
    let item = quote! { async fn f(payment: &Transaction<'_>, id: u8, _: &mut PgConnection) -> R { todo!() } };
    for args in [quote!(key = id), quote!(key = payment.id, skip_all), quote!(key = id, fingerprint = payment.cents)] {
        assert_accepted(args, &item);
    }
}

#[test]
fn a_key_that_reads_only_self_needs_a_fingerprint() {
    let item = quote! { async fn f(&self, db: &Db, id: u8) -> R { todo!() } };
    for key in [
        quote!(self.id),
        quote!(self.id()),
        quote!((Self::KIND, self.shop, self.id)),
        quote!(Self::key(self)),
        quote!(format!("{self}")),
        quote!(*self),
    ] {
        assert_rejected(quote!(name = "n", key = #key, skip(db)), &item, "`skip(db, self)` keeps the records");
        for cure in [quote!(skip(db, self)), quote!(skip_all), quote!(fingerprint = self.cents)] {
            assert_accepted(quote!(name = "n", key = #key, #cure), &item);
        }
    }
    for key in [quote!(self), quote!((self, "refund")), quote!((self.shop, id)), quote!(format!("{}{id}", self.shop))] {
        assert_accepted(quote!(name = "n", key = #key, skip(db)), &item);
    }
}

#[test]
fn a_generic_parameter_must_distinguish_calls_or_be_skipped() {
    for item in [
        quote! { async fn f<C: Channel>(id: u8) -> R { todo!() } },
        quote! { async fn f<const C: usize>(id: u8) -> R { todo!() } },
        quote! { async fn f<C>(id: u8) -> Result<C, E> where C: Report { todo!() } },
        quote! { async fn f<C: Entity>(id: C::Id) -> R { todo!() } },
        quote! { async fn f<C: Entity>(id: Vec<<C as Entity>::Id>) -> R { todo!() } },
        quote! { async fn f<C>(id: u8, _: PhantomData<C>) -> R { todo!() } },
        quote! { async fn f<M, C: Channel<Message = M>>(id: u8, message: M) -> R { todo!() } },
        quote! { async fn f<C: Pair<D>, D: Pair<C>>(id: u8) -> R { todo!() } },
    ] {
        assert_rejected(quote!(key = id), &item, "calls that differ only in `C`");
        assert_rejected(quote!(key = id, skip_all), &item, "write `skip(C)`");
        for cure in [
            quote!(key = (C::KIND, id)),
            quote!(key = format!("{C}-{id}")),
            quote!(key = id, scope = kind::<C>()),
            quote!(key = id, fingerprint = C::KIND),
            quote!(key = id, skip(C)),
            quote!(key = id, skip(C), skip_all),
            quote!(key = id, skip(C), fingerprint = id),
        ] {
            assert_accepted(cure, &item);
        }
    }
    let item = quote! { async fn f<C>(id: u8, db: &Db) -> R { todo!() } };
    assert_rejected(quote!(key = id, skip(C, db), skip_all), &item, "cannot be used together");
}

#[test]
fn the_parameters_of_executors_clients_and_closures_are_accepted() {
    for item in [
        quote! { async fn f<'c, E: Executor<'c, Database = DB>, DB>(id: u8, with: E) -> R { todo!() } },
        quote! { async fn f<DB: Database>(id: u8, with: &mut DB::Connection) -> R { todo!() } },
        quote! { async fn f<DB>(id: u8, with: impl Executor<'_, Database = DB>) -> R { todo!() } },
        quote! { async fn f<C, DB>(id: u8, with: &mut C) -> R where for<'c> &'c mut C: Executor<DB> { todo!() } },
        quote! { async fn f<T, Fut: Future<Output = T>, F: FnOnce() -> Fut>(id: u8, with: F) -> R { todo!() } },
        quote! { async fn f<'a, T, const N: usize>(id: u8, lines: [T; N], with: &'a Client) -> R { todo!() } },
        quote! { async fn f<T>(id: u8, with: client!(T)) -> R { todo!() } },
    ] {
        assert_accepted(quote!(key = id, skip(with)), &item);
    }
}

#[test]
fn an_argument_that_the_fingerprint_misses_must_be_skipped() {
    let item = quote! { async fn f(id: u8, db: &Db, pair!(a, b): (u8, u8)) -> R { todo!() } };
    assert_rejected(quote!(key = id, skip(db)), &item, "write `skip(db, a, b)`");
    assert_accepted(quote!(key = id, skip(db, a, b)), &item);

    let item = quote! { async fn f(id: u8, #[cfg(unix)] n: u32, #[cfg(windows)] n: u64) -> R { todo!() } };
    assert_rejected(quote!(key = id), &item, "# [cfg (windows)] :: core :: compile_error");
    assert_accepted(quote!(key = id, skip(n)), &item);
}

#[test]
fn detach_rejects_a_pattern_that_leaves_a_value_with_the_caller() {
    let with = |input: &TokenStream| quote! { async fn f(id: u8, #input) -> R { todo!() } };
    for input in [
        quote!(Job { cents, .. }: Job),
        quote!(Job { cents, lock: _ }: Job),
        quote!((cents, ..): (u8, Guard)),
        quote!(Json((cents, _)): Json<(u8, Guard)>),
        quote!([cents, ..]: [Line; 2]),
    ] {
        assert_rejected(quote!(key = id, detach), &with(&input), "`fingerprint = (cents,)`");
        assert_rejected(quote!(key = id, detach, skip_all), &with(&input), "name the whole argument");
        assert_accepted(quote!(key = id), &with(&input));
    }
    assert_rejected(quote!(key = id, detach, skip_all), &with(&quote!(job!(cents): Job)), "name the whole argument");
    assert_rejected(quote!(key = id, detach), &with(&quote!(_: MutexGuard<'_, ()>)), "`OwnedMutexGuard`");
    for input in [
        quote!((cents, lock): (u8, Guard)),
        quote!([first, rest @ ..]: [Line; 3]),
        quote!(Job { cents, .. }: &'static Job),
        quote!((&Job { cents, .. }, lock): (&'static Job, Guard)),
        quote!(_: Guard),
        quote!(_: &mut Guard),
        quote!(_: Option<&str>),
    ] {
        assert_accepted(quote!(key = id, detach), &with(&input));
    }
}

#[test]
fn an_exemption_cannot_stand_beside_what_it_replaces() {
    let item = quote! { async fn f(db: &Db, id: u8) -> R { todo!() } };
    assert_rejected(quote!(key = id, scope = id, unscoped), &item, "`scope` and `unscoped` cannot be used together");
    assert_rejected(quote!(name = "n", key = id, tx = db, outside_tx), &item, "`outside_tx` cannot be used with `tx`");
    assert_accepted(quote!(key = id, outside_tx, unscoped), &item);

    // The flag does not say which argument is a transaction, so it skips none.
    let item = quote! { async fn f(db: &mut PgConnection, id: u8) -> R { todo!() } };
    assert_rejected(quote!(key = id, skip(db), outside_tx), &item, "write `outside_tx(db)`");
}
