//! Signals: SIGTERM and SIGINT stop the process, SIGHUP reloads the settings, SIGUSR1 reopens the logs, and SIGUSR2
//! restarts the peer in a new process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{io, process};

use evenkeel_core::sys;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag::register_conditional_shutdown;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Time within which a second stop signal counts as the first one: `timeout`, a shell or a container runtime may signal
/// a process and then its whole process group.
const TWICE_IS_ONCE: Duration = Duration::from_secs(1);

/// True until [`StopSignals`] receives SIGTERM and SIGINT.
static STOPS_END_FIRST_PROCESS: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// Lets SIGTERM and SIGINT end this process at once if it is the first one of a container, until a command installs
/// [`StopSignals`]. Any other process ends without a handler. But the system ignores these signals for the first one,
/// so `docker stop` would wait for ten seconds and then kill it.
pub(crate) fn let_stops_end_first_process() {
    if process::id() != 1 {
        return;
    }

    for signal in [SIGINT, SIGTERM] {
        // Shells and container runtimes report the same exit code for a process that ends without a handler.
        let exit_code = 128 + signal;
        // If this fails, the process only takes longer to end.
        let _ = register_conditional_shutdown(signal, exit_code, Arc::clone(&STOPS_END_FIRST_PROCESS));
    }
}

/// Handlers of SIGTERM and SIGINT. After their creation, these signals no longer end the process by default.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs the handlers of SIGTERM and SIGINT on the current runtime.
    pub(crate) fn install() -> io::Result<Self> {
        let signals = Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        };
        STOPS_END_FIRST_PROCESS.store(false, Ordering::Relaxed);
        Ok(signals)
    }

    /// Waits for the next SIGTERM or SIGINT.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    /// Waits for a second SIGTERM or SIGINT that was sent deliberately, after the first was received.
    pub(crate) async fn next_deliberate(&mut self) {
        let first = sys::now();
        loop {
            self.next().await;
            if sys::now().saturating_duration_since(first) >= TWICE_IS_ONCE {
                return;
            }
        }
    }
}

/// Handlers of the signals by which an operator asks a peer for something. Without them, these signals would stop the
/// process.
pub(crate) struct RequestSignals {
    /// SIGHUP, which reloads the settings.
    pub(crate) reloads: RequestSignal,
    /// SIGUSR1, which reopens the logs as in nginx.
    pub(crate) reopens: RequestSignal,
    /// SIGUSR2, which replaces the process by a new one, as in nginx.
    pub(crate) restarts: RequestSignal,
}

impl RequestSignals {
    /// Installs the handlers on the current runtime. From now on, no signal is lost.
    pub(crate) fn install() -> io::Result<Self> {
        let install = |kind: SignalKind| signal(kind).map(RequestSignal);
        Ok(Self {
            reloads: install(SignalKind::hangup())?,
            reopens: install(SignalKind::user_defined1())?,
            restarts: install(SignalKind::user_defined2())?,
        })
    }
}

/// Handler of one of the [`RequestSignals`].
pub(crate) struct RequestSignal(Signal);

impl RequestSignal {
    /// Waits for the next signal that this handler is for.
    pub(crate) async fn next(&mut self) {
        if self.0.recv().await.is_none() {
            // The runtime delivers no more signals.
            std::future::pending::<()>().await;
        }
    }
}
