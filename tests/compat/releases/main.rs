//! The stored data and the metric names of every release, checked against the current code.

mod keys;
mod metrics;
mod queues;
mod records;
mod redrives;
