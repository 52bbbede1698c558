//! The log, the latest events, and the names of metrics.

pub mod event_counts;
pub mod events;
pub mod log;
pub mod metrics;
