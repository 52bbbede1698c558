//! The log, the latest events, and the names of metrics.

pub mod events;
pub mod log;
pub mod metrics;
