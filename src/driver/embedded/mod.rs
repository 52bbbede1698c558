//! A driver whose actions are async functions of the program that embeds the peer.
//!
//! Each action is polled on its own thread, with the timers, sockets and tasks of the program's runtime. As a task of
//! that runtime, an action that blocks could stop the other actions, and the program too.
//!
//! A future can be dropped only between two polls, so an action that blocks outlives its timeout. Its thread therefore
//! holds the same lock as a [command](super::exec) until the future is dropped. This lock also excludes the other
//! drivers of both types, and the next peer with this data folder.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use evenkeel_core::sys::{self, NameResolver};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::effect::{Driver, DriverAction, Effect, EffectError, EffectResult, NodeUsage};
use super::exec::{TIMEOUT_MAX, lock_file, node_file};
use super::server_probe::{PROBE_TIMEOUT, ProbeGuard, ServerProber};

/// Maximum number of threads of a driver for probes, and again for other actions. The executor runs fewer actions at a
/// time, so only actions that block beyond their timeout reach this limit.
const THREADS_MAX: usize = 64;
const OUT_OF_THREADS: &str =
    "too many steps block their threads after their timeout; remove the blocking calls, and restart the program";

/// A running action of the program. It returns `None` if the program does not implement the action.
pub type ActionFuture = Pin<Box<dyn Future<Output = Result<Option<EffectResult>, String>>>>;

/// The function by which a program carries out effects. Only its clones are equal to it.
#[derive(Clone)]
pub struct EffectFunction(pub Arc<dyn Fn(Effect) -> ActionFuture + Send + Sync>);

impl PartialEq for EffectFunction {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for EffectFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EffectFunction").finish_non_exhaustive()
    }
}

// The function runs only on threads of its own, so its panics never unwind through a builder or settings that hold it.
impl UnwindSafe for EffectFunction {}
impl RefUnwindSafe for EffectFunction {}

/// Settings of a driver that is part of the program.
#[derive(Clone, Debug)]
pub struct EmbeddedDriverSettings {
    /// The code of the program.
    pub function: EffectFunction,
    /// The runtime of the program.
    pub runtime: Handle,
    /// Maximum time of an action, and of the wait for the previous action on the same node.
    pub timeout: Duration,
    /// Folder of the files that lock nodes, like [`ExecSettings::folder`](super::ExecSettings::folder).
    pub folder: PathBuf,
}

impl PartialEq for EmbeddedDriverSettings {
    fn eq(&self, other: &Self) -> bool {
        self.function == other.function && self.timeout == other.timeout && self.folder == other.folder
    }
}

/// Calls a function of the program for each effect.
#[derive(Debug)]
pub(crate) struct EmbeddedDriver {
    settings: EmbeddedDriverSettings,
    prober: ServerProber,
    probe_threads: Arc<Semaphore>,
    action_threads: Arc<Semaphore>,
}

impl EmbeddedDriver {
    /// Creates a driver. `guard` limits the addresses to which default probes connect.
    pub(crate) fn new(mut settings: EmbeddedDriverSettings, guard: Arc<ProbeGuard>) -> Self {
        settings.timeout = settings.timeout.min(TIMEOUT_MAX);

        let mut prober = ServerProber::new(NameResolver::from_system_files());
        prober.set_guard(guard);
        Self {
            settings,
            prober,
            probe_threads: Arc::new(Semaphore::new(THREADS_MAX)),
            action_threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }

    /// Runs an action after the previous action on its node. Dropping this future also drops that of the program.
    async fn run_action(&self, effect: &Effect) -> Result<Option<EffectResult>, String> {
        let limit = self.settings.timeout;

        // A probe changes nothing, so it needs no lock.
        let mut node_lock = None;
        let mut threads = &self.probe_threads;
        if effect.action != DriverAction::Probe {
            let file = lock_file(&node_file(&self.settings.folder, &effect.node.id), limit).await?;
            node_lock = Some(file.ok_or("an earlier step for this node still blocks; wait, or restart the program")?);
            threads = &self.action_threads;
        }
        let permit = Arc::clone(threads).try_acquire_owned().map_err(|_| OUT_OF_THREADS)?;

        let (mut sender, receiver) = oneshot::channel();
        let function = Arc::clone(&self.settings.function.0);
        let runtime = self.settings.runtime.clone();
        let effect = effect.clone();
        sys::spawn_thread("driver", move || {
            let outcome = runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = sender.closed() => None,
                    outcome = function(effect) => Some(outcome),
                }
            });

            // The future is dropped now, so the next action may begin.
            drop(node_lock);
            drop(permit);
            if let Some(outcome) = outcome {
                let _ = sender.send(outcome);
            }
        })
        .map_err(|error| format!("cannot start a thread: {error}"))?;

        match timeout(limit, receiver).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_sender_dropped)) => Err("it panicked; see the output of the program".to_owned()),
            Err(_elapsed) => Err(format!("it did not finish within {} s", limit.as_secs_f32())),
        }
    }
}

#[async_trait]
impl Driver for EmbeddedDriver {
    async fn act(&self, effect: &Effect) -> Result<EffectResult, EffectError> {
        let action = effect.action;
        let why = match self.run_action(effect).await {
            Ok(Some(result)) => return Ok(result),
            Ok(None) if action == DriverAction::Probe => {
                return self.prober.probe(effect.to.as_ref(), PROBE_TIMEOUT).await;
            }
            Ok(None) => format!("it has no such method; implement `NodeDriver::{action}`"),
            Err(why) => why,
        };

        let node = &effect.node.id;
        Err(EffectError::new(format!(
            "Rust driver, called to {action} node {node}: {why}"
        )))
    }

    /// Fails if no thread is left, so that the leader uses the driver of another peer.
    async fn usage(&self) -> Result<Vec<NodeUsage>, EffectError> {
        if self.probe_threads.available_permits() == 0 || self.action_threads.available_permits() == 0 {
            return Err(EffectError::new(OUT_OF_THREADS));
        }
        Ok(Vec::new())
    }

    fn can_locate(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests;
