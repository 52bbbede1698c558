//! Speed tests of the link to another peer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel_cluster::link::{Channel, Link, MessageTarget};
use evenkeel_cluster::wire::SpeedMessage;
use evenkeel_core::model::{
    EndpointResult, LatencyResult, Member, PeerId, RegionName, SpeedTestPath, SpeedTestResult, SpeedTestSize,
    SpeedTestSubject,
};
use evenkeel_core::report::format_count;
use evenkeel_core::sys::{self, Rng};
use tokio::sync::mpsc;
use tokio::time::{sleep_until, timeout_at};

use super::congestion::{CongestionController, PART_BYTES};
use super::progress::{ProgressSender, SpeedTestStage};
use super::statistics::to_ms;
use super::transfer::TransferStats;

/// Number of round trips to the other peer that are measured one after the other. The shortest counts.
const TRIES: u32 = 5;
/// Maximum time for one round trip to the other peer.
const TRY_LIMIT: Duration = Duration::from_millis(600);
/// Maximum time for the whole speed test of a link.
const LIMIT: Duration = Duration::from_secs(15);
/// The failure of a test in which no round trip succeeded.
const NO_RESPONSE: &str =
    "the peer does not respond to speed tests; check the connection to it, and whether it runs an older version";

/// The receipt of another peer for a part of a speed test.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct PartReceipt {
    /// The peer that received the part.
    pub from: PeerId,
    /// Id of the speed test that the part belongs to.
    pub test: u64,
    /// Number of the part that the other peer has received.
    pub number: u32,
}

/// The plan for a speed test of the link to another peer.
#[derive(Clone, Debug)]
pub(super) struct LinkTestPlan {
    pub id: String,
    pub own: Member,
    pub to: PeerId,
    pub region: RegionName,
    pub size: SpeedTestSize,
}

/// A running speed test of the link to another peer.
struct LinkTest<'a> {
    link: &'a Arc<dyn Link>,
    to: &'a PeerId,
    test: u64,
    filler: Vec<u8>,
    echoes: &'a mut mpsc::Receiver<PartReceipt>,
}

/// Measures the round-trip time to a peer, and the upload speed from this peer to it.
pub(super) async fn run_link_test(
    plan: &LinkTestPlan,
    link: &Arc<dyn Link>,
    echoes: &mut mpsc::Receiver<PartReceipt>,
    progress: &ProgressSender,
) -> SpeedTestResult {
    let began = sys::now();
    let at_ms = sys::wall_now_ms();
    let deadline = began + LIMIT;
    let mut rng = Rng::new();
    let filler = (0..PART_BYTES / 8).flat_map(|_| rng.bits().to_ne_bytes()).collect();
    let mut link_test = LinkTest {
        link,
        to: &plan.to,
        test: rng.bits(),
        filler,
        echoes,
    };

    progress.send_progress(SpeedTestStage::Latency, 0, 0);
    let round_trip = link_test.measure_round_trip().await;
    let (upload, failure) = if round_trip.is_some() {
        link_test.measure_upload(plan.size.bytes(), deadline, progress).await
    } else {
        (TransferStats::default(), Some(NO_RESPONSE.to_owned()))
    };

    let latency = match round_trip {
        Some(round_trip) => LatencyResult::LatencyMs(to_ms(round_trip)),
        None => LatencyResult::Failed("no response".to_owned()),
    };
    let took = sys::now().saturating_duration_since(began);
    let result = SpeedTestResult {
        id: plan.id.clone(),
        at_ms,
        peer: plan.own.id.clone(),
        peer_region: plan.own.region.clone(),
        of: SpeedTestSubject::Peer(plan.to.clone()),
        region: plan.region.clone(),
        way: SpeedTestPath::Link,
        size: plan.size,
        endpoints: vec![EndpointResult {
            endpoint: plan.to.to_string(),
            found: latency,
        }],
        latency_ms: round_trip.map(to_ms),
        download_mbps: None,
        upload_mbps: upload.mbps,
        reaches_endpoints: None,
        bytes: upload.bytes,
        took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        failure,
    };
    result.truncated()
}

/// Returns the reason why an upload with so many lost messages is incomplete.
fn incomplete_upload_reason(lost: u32) -> String {
    match lost {
        0 => "stopped at the timeout, before the upload was complete".to_owned(),
        lost => format!(
            "{} of {PART_BYTES} bytes did not arrive in time",
            format_count(lost, "message")
        ),
    }
}

impl LinkTest<'_> {
    fn send_part(&self, number: u32, filler: Vec<u8>) {
        // Encoding cannot fail: a part has a quarter of the maximum size.
        if let Ok(part) = (SpeedMessage::Part {
            test: self.test,
            number,
            filler,
        })
        .encode()
        {
            self.link
                .send(MessageTarget::Peer(self.to.clone()), Channel::Speed, Bytes::from(part));
        }
    }

    /// Waits for a receipt of the other peer for this test, and returns the number of the received part. Returns `None`
    /// after `until`.
    async fn receive_receipt(&mut self, until: Instant) -> Option<u32> {
        loop {
            let echo = timeout_at(until.into(), self.echoes.recv()).await.ok()??;
            if echo.test == self.test && echo.from == *self.to {
                return Some(echo.number);
            }
        }
    }

    async fn measure_round_trip(&mut self) -> Option<Duration> {
        let mut least: Option<Duration> = None;
        for number in 0..TRIES {
            let sent = sys::now();
            self.send_part(number, Vec::new());
            while let Some(received) = self.receive_receipt(sent + TRY_LIMIT).await {
                if received == number {
                    let took = sys::now().saturating_duration_since(sent);
                    least = Some(least.map_or(took, |least| least.min(took)));
                    break;
                }
            }
        }
        least
    }

    /// Returns the size and speed of an upload to the other peer, with the reason if the upload is incomplete.
    async fn measure_upload(
        &mut self,
        bytes: u64,
        deadline: Instant,
        progress: &ProgressSender,
    ) -> (TransferStats, Option<String>) {
        let congestion = self.send_parts(bytes, deadline, progress).await;
        let stats = TransferStats {
            bytes: congestion.received_bytes(),
            mbps: congestion.mbps(),
        };
        let is_incomplete = congestion.lost_parts() > 0 || !congestion.is_over();
        let failure = is_incomplete.then(|| incomplete_upload_reason(congestion.lost_parts()));
        (stats, failure)
    }

    async fn send_parts(&mut self, bytes: u64, deadline: Instant, progress: &ProgressSender) -> CongestionController {
        let mut congestion = CongestionController::new(bytes, TRIES, sys::now());
        while !congestion.is_over() && sys::now() < deadline {
            while let Some(number) = congestion.next_part_to_send(sys::now()) {
                self.send_part(number, self.filler.clone());
            }
            let until = congestion.next_wakeup(sys::now()).min(deadline);
            match self.receive_receipt(until).await {
                Some(number) => congestion.handle_receipt(number, sys::now()),
                // The channel of receipts is closed, because the peer is shutting down.
                None if self.echoes.is_closed() => sleep_until(until.into()).await,
                None => {}
            }
            progress.send_progress(SpeedTestStage::Upload, congestion.received_bytes().min(bytes), bytes);
        }
        congestion
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_upload_says_what_is_missing() {
        assert_eq!(
            incomplete_upload_reason(0),
            "stopped at the timeout, before the upload was complete"
        );
        let of = format!("of {PART_BYTES} bytes did not arrive in time");
        assert_eq!(incomplete_upload_reason(1), format!("1 message {of}"));
        assert_eq!(incomplete_upload_reason(3), format!("3 messages {of}"));
    }
}
