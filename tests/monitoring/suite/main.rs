//! Tests the recording rules, the alerts and the dashboard in `dashboards/`.
//!
//! | To test | Add a case to |
//! |---|---|
//! | When an alert fires, on series that you write. Every alert needs a case of its name | `rules/*.test.yml` |
//! | Which alerts fire on the metrics of an example or a recipe | Its tests in `tests/examples/` |
//! | A setting of the mixin, or an alert under the labels of Kubernetes and other setups | `mixin/` |
//! | A panel's query or position. Every query needs a number in `panels.test.yml` | `dashboard/` |
//! | That all expressions use existing metrics and labels | `drift.rs` |
//! | That other metrics libraries expose the same series | `bridges.rs` |
//!
//! A new alert also needs a cause in `demo serve --provoke`, with which `dev/demo/tests/dashboards` fires it on a real
//! Prometheus. `cargo xtask release-check` runs the ignored tests in its step `alerts`.

mod bridges;
mod dashboard {
    mod browser;
    mod layout;
    mod panels;
}
mod drift;
mod flush;
mod mixin {
    mod command;
    mod incidents;
    mod settings;
}
mod rules;
mod support {
    pub(crate) mod exposition;
    pub(crate) mod expression;
    pub(crate) mod files;
    pub(crate) mod page;
    pub(crate) mod promtool;
}
