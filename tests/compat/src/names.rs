//! The names under which releases before 0.2.0 stored the records of an unnamed HTTP layer.
//!
//! The calls follow the changelog's upgrade step. A layer on one route has that route's name. Any other is named
//! `http`, and needs an engine with [`renames`].

use idem::Fallback;

/// The name of a layer that saw no route.
pub(crate) const UNROUTED: &str = "http";
pub(crate) const ORDERS: &str = "POST/v1/orders/*";

/// Returns the fallback from the name of each route to `http`.
pub fn renames() -> Fallback {
    let routes = [ORDERS, "POST/v1/years/**/", "POST/v1/files/**", "POST/v2/orders/*", "POST/v2/*/orders/*"];
    routes.into_iter().fold(Fallback::new(), |fallback, route| fallback.renamed(route, UNROUTED))
}
