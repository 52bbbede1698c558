//! The fakes with which a simulation replaces the surroundings of a peer: its machine, network, nodes and so on.
//!
//! Code at the border of a peer asks for a fake by its type. Without the feature `simulation` there never is one, and
//! the compiler removes these branches.

#[cfg(feature = "simulation")]
mod sockets;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::sleep;

#[cfg(feature = "simulation")]
pub use self::sockets::{SimulatedConnect, SimulatedListener, SimulatedStream, SimulatedTcp};

/// The wall clock, the blocking threads and the disk of a simulated peer. The fake is an `Arc<dyn SimulatedMachine>`.
pub trait SimulatedMachine: Send + Sync {
    /// Reads the wall clock.
    fn wall_now(&self) -> SystemTime;
    /// Returns the time for which blocking work waits for its thread.
    fn thread_delay(&self) -> Duration;
    /// Replaces a file at once. The new content survives a power cut only after [`Self::take_sync_time`].
    fn replace_file(&self, path: &Path, bytes: &[u8]) -> io::Result<()>;
    /// Returns the time that the disk needs for the files that were replaced since the last call.
    fn take_sync_time(&self) -> Duration;
}

#[cfg(feature = "simulation")]
thread_local! {
    static FAKES: std::cell::RefCell<Option<Arc<http::Extensions>>> = const { std::cell::RefCell::new(None) };
}

/// Runs the code of a simulated peer with its fakes.
#[cfg(feature = "simulation")]
pub fn with_fakes<T>(fakes: &Arc<http::Extensions>, run: impl FnOnce() -> T) -> T {
    let outer = FAKES.replace(Some(Arc::clone(fakes)));
    let result = run();
    FAKES.set(outer);
    result
}

/// Returns the fake of this type; `None`: the peer is real.
#[inline]
pub fn simulated<T: Clone + Send + Sync + 'static>() -> Option<T> {
    #[cfg(feature = "simulation")]
    return FAKES
        .try_with(|fakes| fakes.borrow().as_ref()?.get().cloned())
        .ok()
        .flatten();
    #[cfg(not(feature = "simulation"))]
    None
}

/// Returns true if this peer is simulated, and so has no threads of its own.
#[inline]
pub fn is_simulated() -> bool {
    simulated::<Arc<dyn SimulatedMachine>>().is_some()
}

/// Runs blocking work on the only thread, and lets the time pass that it would take.
pub(super) async fn run_inline<T>(machine: Arc<dyn SimulatedMachine>, work: Box<dyn FnOnce() -> T + Send>) -> T {
    wait(machine.thread_delay()).await;
    let result = work();
    wait(machine.take_sync_time()).await;
    result
}

async fn wait(time: Duration) {
    // Even a timer without a duration may wait for the next millisecond.
    if !time.is_zero() {
        sleep(time).await;
    }
}
