//! Drivers that a program writes in Rust: `step.rs` has their input, and `program_drivers.rs` gives them to a peer.

mod program_drivers;
mod step;

use std::error::Error;
use std::time::Duration;

use evenkeel_core::model::NodeAddress;

pub(super) use program_drivers::ProgramDrivers;
pub use step::{DriverServer, DriverStep};

/// Any error of a [`NodeDriver`]. Its text and the texts of its sources appear in the log and in the history of the
/// cluster, so keep secrets out of them.
pub type DriverError = Box<dyn Error + Send + Sync>;

/// The error of the methods that a driver leaves out.
#[derive(Debug, thiserror::Error)]
#[error("the driver does not implement this method")]
struct MissingMethodError;

/// Moves, starts and stops nodes on the order of the leader.
///
/// Implement the methods with `async fn`, and give the driver a name with
/// [`PeerBuilder::driver`](crate::PeerBuilder::driver). The peer needs a data folder. Pools use the driver by its name:
///
/// | setting of the pool | methods that it needs |
/// | --- | --- |
/// | `failover.driver` | [`switch`](Self::switch), [`undo`](Self::undo) |
/// | `scaling.driver` | [`start`](Self::start), [`stop`](Self::stop), [`undo`](Self::undo) |
///
/// Each call is one *step* of a plan. Orders of former leaders never reach the driver, and a step that has succeeded is
/// not repeated for a new leader. At one peer, the steps for a node run one at a time, except for probes.
///
/// # Panics, timeouts and cancellation
///
/// Each step is polled on its own thread, in the context of the tokio runtime that started the peer. That runtime runs
/// the timers, sockets and tasks of the step, so it must outlive the peer. A panic fails only its step, unless the
/// program is built with `panic = "abort"`.
///
/// After [`timeout`](Self::timeout), the step fails and its future is dropped. The future is also dropped when the peer
/// is stopped or dropped. A future in a blocking call is dropped when it yields again, and no further step for its node
/// starts before that. Tasks that a step has spawned keep running.
///
/// # Examples
///
/// ```no_run
/// use evenkeel::model::NodeAddress;
/// use evenkeel::{DriverError, DriverStep, NodeDriver, Peer};
///
/// # async fn run_only_on(server: &str, _node: &str) -> Result<NodeAddress, DriverError> {
/// #     Ok(format!("{server}:8000").parse()?)
/// # }
/// struct Cloud;
///
/// impl NodeDriver for Cloud {
///     async fn switch(&self, step: &DriverStep) -> Result<Option<NodeAddress>, DriverError> {
///         let server = step.to.as_ref().ok_or("the plan has no server")?;
///         Ok(Some(run_only_on(&server.address, step.node.as_str()).await?))
///     }
///
///     async fn undo(&self, step: &DriverStep) -> Result<Option<NodeAddress>, DriverError> {
///         let server = step.from.as_ref().ok_or("the node had no server")?;
///         Ok(Some(run_only_on(&server.address, step.node.as_str()).await?))
///     }
/// }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let peer = Peer::builder("ams-1").data_dir("data").driver("cloud", Cloud).start().await?;
/// # peer.stop().await;
/// # Ok(())
/// # }
/// ```
pub trait NodeDriver: Send + Sync + 'static {
    /// Moves the node to the server [`to`](DriverStep::to), and keeps what is needed to move it back. Returns the new
    /// address of the node, or `None` if the address stays.
    ///
    /// # Errors
    ///
    /// After an error, or if the node fails its health checks, [`undo`](Self::undo) follows. The default always fails.
    fn switch(&self, _step: &DriverStep) -> impl Future<Output = Result<Option<NodeAddress>, DriverError>> + Send {
        async { Err(MissingMethodError.into()) }
    }

    /// Removes what [`switch`](Self::switch) has kept, once the node is up. The default does nothing.
    ///
    /// # Errors
    ///
    /// The step is retried for a minute. The node stays on its new server in any case.
    fn finish(&self, _step: &DriverStep) -> impl Future<Output = Result<(), DriverError>> + Send {
        async { Ok(()) }
    }

    /// Starts a new node, on the server [`to`](DriverStep::to) if the region has servers. Returns its address.
    ///
    /// # Errors
    ///
    /// After an error, or if the node fails its health checks, [`undo`](Self::undo) follows. The default always fails.
    fn start(&self, _step: &DriverStep) -> impl Future<Output = Result<NodeAddress, DriverError>> + Send {
        async { Err(MissingMethodError.into()) }
    }

    /// Stops a node that [`start`](Self::start) has started. Succeed if the node is already gone.
    ///
    /// # Errors
    ///
    /// The step is retried for ten minutes, and again an hour later. The default always fails.
    fn stop(&self, _step: &DriverStep) -> impl Future<Output = Result<(), DriverError>> + Send {
        async { Err(MissingMethodError.into()) }
    }

    /// Reverts a [`switch`](Self::switch) or a [`start`](Self::start), whether it was completed, partly done or never
    /// begun.
    ///
    /// After a switch, run the node on [`from`](DriverStep::from) again. Return its address, or `None` if it has the
    /// address from before the plan. After a start, [`address`](DriverStep::address) is `None`: remove the node, and
    /// return `None`.
    ///
    /// # Errors
    ///
    /// The step is retried for ten minutes. Meanwhile, no other plan runs in the region.
    fn undo(&self, step: &DriverStep) -> impl Future<Output = Result<Option<NodeAddress>, DriverError>> + Send;

    /// Checks that the server [`to`](DriverStep::to) is usable, and changes nothing. The leader waits for at most 15
    /// seconds.
    ///
    /// # Errors
    ///
    /// After an error, the leader chooses another server. The default returns a special error, on which the peer probes
    /// the server itself: it opens a TCP connection, if the address of the server has a port.
    fn probe(&self, _step: &DriverStep) -> impl Future<Output = Result<(), DriverError>> + Send {
        async { Err(MissingMethodError.into()) }
    }

    /// Returns the maximum time of a step: by default a minute, and at most a day. The builder calls this method once.
    fn timeout(&self) -> Duration {
        Duration::from_secs(60)
    }
}
