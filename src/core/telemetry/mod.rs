//! The log, the latest events and failed requests, and the names of metrics.

pub mod events;
pub mod failed_requests;
pub mod log;
pub mod metrics;
