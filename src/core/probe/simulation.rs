//! Nodes that a simulation provides.

use std::fmt;
use std::pin::Pin;

use super::ProbeReport;
use crate::model::{Check, CheckTarget};

/// Future that [`SimulatedNodes::ask`] returns.
pub type CheckFuture = Pin<Box<dyn Future<Output = ProbeReport> + Send>>;

/// A simulation of nodes. The fake is an `Arc<dyn SimulatedNodes>`.
pub trait SimulatedNodes: fmt::Debug + Send + Sync {
    /// Runs one check of one address, like [`run_check`](super::run_check), within the timeout of the check.
    fn ask(&self, target: &CheckTarget, check: &Check) -> CheckFuture;
}
