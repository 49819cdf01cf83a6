//! The user manual. These pages are also available as Markdown files in `docs/`.

/// Declares a module for a page in `docs/`. Its examples run as doctests if all `features` are enabled. SVG `images` are
/// embedded, because rustdoc does not copy image files.
macro_rules! page {
    ($name:ident, $file:literal $(, features: [$($feature:literal),+])? $(, images: [$($image:literal),+])?) => {
        #[cfg(any(not(doctest), all(feature = "macros", feature = "redis" $($(, feature = $feature)+)?)))]
        #[doc = include_str!(concat!("../docs/", $file))]
        $($(#[doc = concat!(
            "<script type=\"image/svg+xml\" id=\"", $image, "\">",
            include_str!(concat!("../docs/", $image)),
            "</script>",
        )])+)?
        #[doc = include_str!("manual/links.html")]
        pub mod $name {}
    };
}

// Basics
page!(which_guarantee, "which-guarantee.md");

// Integrations
page!(postgres, "postgres.md", features: ["postgres"]);

// Operations
page!(observability, "observability.md");

// Reference
page!(guarantees, "guarantees.md");
page!(performance, "performance.md");

// For implementers
page!(record_layout, "record-layout.md");
