//! The user manual.
//!
//! Begin with [`getting_started`]. The [crate documentation](crate#documentation) lists the pages in reading order.
//! They are also available as Markdown files in `docs/`.

/// Declares a module for a page in `docs/`. Its examples run as doctests if all `features` are enabled. SVG `images`
/// are embedded, because rustdoc does not copy image files.
///
/// A page links to an API item with a label, which it defines as the item's source file. `manual/api.md` defines the
/// same label as the item's rustdoc page, and takes precedence here because it comes first.
macro_rules! page {
    ($name:ident, $file:literal $(, features: [$($feature:literal),+])? $(, images: [$($image:literal),+])?) => {
        #[cfg(any(not(doctest), all(feature = "macros", feature = "redis", feature = "signal" $($(, feature = $feature)+)?)))]
        #[cfg_attr(not(doctest), doc = include_str!("manual/api.md"))]
        #[doc = include_str!(concat!("../docs/", $file))]
        $($(#[doc = concat!(
            "<script type=\"image/svg+xml\" id=\"", $image, "\">",
            include_str!(concat!("../docs/", $image)),
            "</script>",
        )])+)?
        #[cfg_attr(not(doctest), doc = include_str!("manual/links.html"))]
        pub mod $name {}
    };
}

// Basics, in reading order
page!(getting_started, "getting-started.md", features: ["axum"]);
page!(concepts, "concepts.md", images: [
    "diagrams/states.svg", "diagrams/replay.svg", "diagrams/conflict.svg", "diagrams/takeover.svg"
]);
page!(keys, "keys.md");
page!(errors, "errors.md");
page!(recovery, "recovery.md");
page!(configuration, "configuration.md");

// Integrations
page!(http, "http.md", features: ["axum"]);
page!(webhooks, "webhooks.md");
page!(queues, "queues.md", features: ["outbox", "redis-streams"]);
page!(operating_redis, "operating-redis.md", features: ["redis-credentials"]);
page!(postgres, "postgres.md", features: ["postgres"]);
page!(sqlite, "sqlite.md", features: ["sqlite-bundled"]);

// Tasks
page!(steps, "steps.md");
page!(payments, "payments.md");
page!(jobs, "jobs.md");
page!(recipes, "recipes.md", features: ["messagepack"]);

// Running a service
page!(testing, "testing.md", features: ["axum", "postgres", "testing"]);
page!(production, "production.md");
page!(observability, "observability.md");
page!(migrations, "migrations.md");
page!(cli, "cli.md");

// Reference
page!(features, "features.md");
page!(guarantees, "guarantees.md");
page!(performance, "performance.md", images: ["diagrams/first-calls.svg"]);
