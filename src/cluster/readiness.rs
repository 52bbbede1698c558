//! The readiness of a peer for traffic.

use std::sync::Arc;

use tokio::sync::watch;

/// The readiness of a peer for traffic: it accepts connections, and it is not draining. It accepts them once it knows
/// the current catalog and the state of every node, or after a time limit.
#[derive(Clone, Debug)]
pub struct Readiness(Arc<watch::Sender<ReadinessStage>>);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ReadinessStage {
    Starting,
    Ready,
    Draining,
}

/// The reason why a peer is not ready for traffic.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NotReadyError {
    /// The peer does not know the state of its nodes yet.
    Starting,
    /// The peer is shutting down.
    Draining,
    /// A critical part of the peer failed too often, and is not restarted.
    PartGivenUp,
}

impl NotReadyError {
    /// Returns the name that the API uses for the reason why a peer is not ready.
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Draining => "draining",
            Self::PartGivenUp => "part_given_up",
        }
    }
}

impl Default for Readiness {
    fn default() -> Self {
        Self(Arc::new(watch::channel(ReadinessStage::Starting).0))
    }
}

impl Readiness {
    /// Records that the peer accepts connections. A draining peer remains draining.
    pub fn set_ready(&self) {
        self.0.send_modify(|stage| {
            if *stage == ReadinessStage::Starting {
                *stage = ReadinessStage::Ready;
            }
        });
    }

    /// Records that the peer is shutting down.
    pub fn set_draining(&self) {
        self.0.send_replace(ReadinessStage::Draining);
    }

    /// Waits until the peer is ready, or shuts down before it was ready.
    pub async fn settled(&self) {
        // This cannot fail, because `self` has the sender.
        let _ = self
            .0
            .subscribe()
            .wait_for(|stage| *stage != ReadinessStage::Starting)
            .await;
    }

    /// Returns `Ok` if the start is complete and the peer is not shutting down.
    pub fn check(&self) -> Result<(), NotReadyError> {
        match *self.0.borrow() {
            ReadinessStage::Starting => Err(NotReadyError::Starting),
            ReadinessStage::Ready => Ok(()),
            ReadinessStage::Draining => Err(NotReadyError::Draining),
        }
    }
}
