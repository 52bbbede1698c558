//! Shares a line: between a trunk and other traffic, and between the streams of a trunk. Decision 31 explains the
//! design.
//!
//! `window.rs` decides how many bytes may be in flight, and `priority.rs` which stream sends first. This file connects
//! the window to quinn.

mod priority;
mod window;

use std::any::Any;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use quinn::Connection;
use quinn::congestion::{Controller, ControllerFactory};
use quinn_proto::RttEstimator;

pub(super) use priority::StreamPriority;
use window::{Acknowledgment, CongestionWindow, INITIAL_BYTES, scale};

/// The room for a probe, in packets. quinn never fills the last one, and does not report its own probes of the MTU.
const PROBE_PACKETS: u64 = 3;
/// quinn's mean round trip is outdated if it exceeds twice the latest one by this time.
const OUTDATED_MARGIN: Duration = Duration::from_millis(50);

/// Returns the congestion control for trunks. Those of one factory drain together, because they may share a queue.
pub(super) fn controller_factory() -> Arc<dyn ControllerFactory + Send + Sync> {
    Arc::new(TrunkControllerFactory::default())
}

/// Lets one or two more packets leave although the window is full. The caller then writes something.
pub(super) fn allow_probe(connection: &Connection) {
    if let Ok(controller) = connection.congestion_state().into_any().downcast::<TrunkController>() {
        let window = controller.in_flight + PROBE_PACKETS * controller.window.mtu;
        controller.probe_window.store(window, Relaxed);
    }
}

#[derive(Debug, Default)]
struct TrunkControllerFactory {
    /// The start of the first trunk, from which all count the time between drains.
    origin: OnceLock<Instant>,
}

impl ControllerFactory for TrunkControllerFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let origin = *self.origin.get_or_init(|| now);
        Box::new(TrunkController {
            window: CongestionWindow::new(origin, mtu.into()),
            in_flight: 0,
            acknowledged: 0,
            newest_sent: None,
            mean_round_trip: Duration::ZERO,
            pacing_window: None,
            probe_window: Arc::default(),
        })
    }
}

#[derive(Clone, Debug)]
struct TrunkController {
    window: CongestionWindow,
    /// The bytes in flight at the last acknowledgment, and those sent since.
    in_flight: u64,
    /// The bytes of the acknowledgment that quinn is reporting, packet by packet.
    acknowledged: u64,
    /// The time at which the newest of those packets was sent.
    newest_sent: Option<Instant>,
    mean_round_trip: Duration,
    /// quinn spreads a window over its mean round trip, which is seconds too long after a stall. Until the mean has
    /// recovered, this larger window gives the right pace.
    pacing_window: Option<u64>,
    /// The smallest window until the next acknowledgment. It is shared, because quinn only gives out copies.
    probe_window: Arc<AtomicU64>,
}

impl Controller for TrunkController {
    fn on_sent(&mut self, _now: Instant, bytes: u64, _last_packet: u64) {
        self.in_flight += bytes;
    }

    fn on_ack(&mut self, _now: Instant, sent: Instant, bytes: u64, _app_limited: bool, rtt: &RttEstimator) {
        self.acknowledged += bytes;
        self.newest_sent = Some(sent);
        self.mean_round_trip = rtt.get();
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, _app_limited: bool, _largest_packet: Option<u64>) {
        self.in_flight = in_flight;
        let Some(sent) = self.newest_sent.take() else { return };

        let acknowledgment = Acknowledgment {
            sent,
            bytes: self.acknowledged,
            in_flight: in_flight + self.acknowledged,
        };
        self.window.on_acknowledgment(now, acknowledgment);
        self.acknowledged = 0;
        self.probe_window.store(0, Relaxed);

        let latest = now.saturating_duration_since(sent);
        let is_outdated = self.mean_round_trip > 2 * latest + OUTDATED_MARGIN;
        self.pacing_window = is_outdated.then(|| scale(self.window.bytes(), self.mean_round_trip, latest));
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.in_flight = self.in_flight.saturating_sub(lost_bytes);

        if is_persistent {
            self.window.restart(now);
        } else if lost_bytes == 0 {
            // A router has marked a packet (ECN).
            self.window.back_off(now, sent);
        } else {
            self.window.on_loss(now, sent, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.window.mtu = mtu.into();
    }

    fn window(&self) -> u64 {
        let has_room = self.in_flight + self.window.mtu < self.window.bytes();
        let window = match self.pacing_window {
            Some(larger) if has_room => larger,
            _ => self.window.bytes(),
        };
        window.max(self.probe_window.load(Relaxed))
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        INITIAL_BYTES
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
