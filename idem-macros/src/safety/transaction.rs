//! Rejects a database transaction that `tx` does not name, because the stored result would outlive its rollback.
//!
//! This goes by the names of types. A function that only skips its transaction needs no driver feature of idem, so the
//! type usually implements no trait that the compiler could test for.

use syn::visit::{self, Visit};
use syn::{Error, GenericArgument, Ident, PathArguments, PathSegment, Result, Type};

use super::TO_KEEP;
use crate::args::Tx;
use crate::function::Function;
use crate::operation::{Operation, is_same};

const TRANSACTIONS: [&str; 3] = ["Transaction", "Txn", "Tx"];
const CONNECTIONS: [&str; 2] = ["Connection", "Conn"];
/// The words that mark a transaction or a connection as a database's, as in `PgConnection` or `DatabaseTransaction`.
const DATABASES: [&str; 8] = ["Database", "Db", "Pg", "Postgres", "MySql", "Mysql", "Sql", "Sqlite"];

pub(super) fn require_tx(operation: &Operation) -> Result<()> {
    let Operation { function, options, outside_tx, arguments, .. } = operation;
    let tx = options.tx.as_ref().and_then(Tx::argument);
    if let Some(both) = outside_tx.iter().find(|name| tx.is_some_and(|tx| is_same(tx, name))) {
        return Err(Error::new(both.span(), format!("`tx` and `outside_tx` cannot both name `{both}`")));
    }
    let is_declared = |name: &Ident| tx.into_iter().chain(outside_tx).any(|other| is_same(other, name));
    // A value that is compared, or that identifies the call, is data, such as a bank's transaction.
    let identifying = operation.identifying_words();
    let is_data = |name: &Ident| {
        let mut namesakes = arguments.iter().filter(|argument| argument.binding.ident == *name);
        identifying.mentions(name) || namesakes.any(|argument| !argument.is_skipped && !argument.binding.is_mutable)
    };
    for input in function.inputs().filter(|input| borrows_transaction(&input.ty, function)) {
        let names = function.body.names_in(&input.pat);
        if !names.iter().any(is_declared)
            && let Some(name) = names.iter().find(|name| !is_data(name))
        {
            return Err(Error::new(name.span(), message(name, options.tx.is_some())));
        }
    }
    Ok(())
}

fn message(name: &Ident, has_tx: bool) -> String {
    let fix = if has_tx {
        "make all writes in the transaction that `tx` names".to_owned()
    } else {
        format!(
            "write `tx = {name}` to commit both together, which requires a Postgres pool or a plain reference to an \
             open Postgres transaction; on another database, take the pool and commit inside the body"
        )
    };
    format!(
        "if the caller rolls back `{name}`, the result stays stored, so a retry would skip the lost writes: {fix}; \
         {TO_KEEP} write `outside_tx({name})`"
    )
}

/// Returns whether `ty` gives access to a transaction that someone else will commit. A body that owns its transaction
/// has to commit it before it returns.
fn borrows_transaction(ty: &Type, function: &Function) -> bool {
    let mut search = Search { function, access: Access::Owned, is_found: false };
    search.visit_type(ty);
    search.is_found
}

#[derive(Clone, Copy, PartialEq)]
enum Access {
    Owned,
    Shared,
    Mutable,
}

struct Search<'a> {
    function: &'a Function,
    /// How the argument holds the type that is being visited.
    access: Access,
    is_found: bool,
}

impl Visit<'_> for Search<'_> {
    fn visit_type(&mut self, ty: &Type) {
        let outer = self.access;
        match ty {
            Type::Reference(reference) if reference.mutability.is_some() => self.access = Access::Mutable,
            Type::Reference(_) => self.access = Access::Shared,
            Type::Path(path) => {
                let Some(last) = path.path.segments.last() else { return };
                self.is_found |= !self.function.has_parameter(&last.ident) && is_transaction(last, self.access);
                if last.ident == "Arc" || last.ident == "Rc" {
                    self.access = Access::Shared;
                }
            }
            Type::Array(_) | Type::Group(_) | Type::Paren(_) | Type::Slice(_) | Type::Tuple(_) => {}
            // A closure or a generic executor may mention a transaction without being one.
            _ => return,
        }
        visit::visit_type(self, ty);
        self.access = outer;
    }
}

fn is_transaction(segment: &PathSegment, access: Access) -> bool {
    let name = segment.ident.to_string();
    let prefix = |suffixes: &[&str]| suffixes.iter().find_map(|suffix| name.strip_suffix(suffix));
    let is_database = |prefix: &str| DATABASES.iter().any(|database| prefix.ends_with(database));
    // A database's transaction borrows its connection, and an `async fn` cannot leave that lifetime out.
    let has_lifetime = matches!(&segment.arguments, PathArguments::AngleBracketed(list)
        if matches!(list.args.first(), Some(GenericArgument::Lifetime(_))));
    let is_open = prefix(&TRANSACTIONS).is_some_and(|prefix| has_lifetime || is_database(prefix));
    // A transaction can be passed as an `&mut` connection, whereas a shared connection is a pool or a client.
    let may_be_open = prefix(&CONNECTIONS).is_some_and(is_database)
        || ["PoolConnection", "AnyConnection", "Tx", "Txn"].contains(&name.as_str());
    match access {
        Access::Owned => false,
        Access::Shared => is_open,
        Access::Mutable => is_open || may_be_open,
    }
}
