//! Waits that depend on a trunk. The silence of a trunk never counts against a node. A request leaves a silent trunk if
//! that is safe and there is another way, and otherwise waits for the line to return.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::peer_trunk::{Carrier, CarryError, PeerTrunk, SilenceFuture, TRUNK_LOOK_INTERVAL, TRUNK_WAIT_MAX};
use evenkeel_core::sys;
use tokio::time::{sleep, timeout};

/// Interval at which a delayed request looks at the trunks, and for another way.
pub(crate) const STALL_LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Watches the trunk on which one request waits.
pub(crate) struct TrunkWatch {
    pub(crate) trunk: Arc<dyn PeerTrunk>,
    began: Instant,
    alarm: SilenceFuture,
    /// The total silence of the trunk at the last call of [`Self::take_stall`].
    silence_seen: Duration,
    /// The number of acknowledgments at the last call of [`Self::shows_life`], and the time of that call.
    acks_seen: Option<(u64, Instant)>,
    /// The time since which [`Self::is_overdue`] has seen another usable trunk to the node.
    other_usable_since: Cell<Option<Instant>>,
}

impl TrunkWatch {
    pub(crate) fn new(carrier: &Carrier, now: Instant) -> Self {
        Self {
            trunk: Arc::clone(&carrier.trunk),
            began: now,
            alarm: Arc::clone(&carrier.trunk).wait_for_silence(),
            silence_seen: carrier.trunk.total_silence(),
            acks_seen: None,
            other_usable_since: Cell::new(None),
        }
    }

    /// Returns ready once the trunk is silent and `must_leave` returns true. Asks it regularly during a silence.
    pub(crate) fn poll_leave(&mut self, cx: &mut Context<'_>, must_leave: impl Fn(&Self) -> bool) -> Poll<()> {
        loop {
            ready!(self.alarm.as_mut().poll(cx));
            let trunk = Arc::clone(&self.trunk);
            self.alarm = Box::pin(async move {
                sleep(STALL_LOOK_INTERVAL).await;
                trunk.wait_for_silence().await;
            });

            if self.trunk.silence().is_some() && must_leave(self) {
                return Poll::Ready(());
            }
        }
    }

    /// Returns true if the trunk has been silent for longer than new requests wait.
    pub(crate) fn is_wait_over(&self) -> bool {
        self.trunk.silence().is_some_and(|silence| silence >= TRUNK_WAIT_MAX)
    }

    /// Returns true if a request that was sent stops waiting for its response. A request from before the silence waits
    /// as long as the trunk lasts, unless another trunk shows that the line to the region works.
    pub(crate) fn is_overdue(&self, node: &NodeActivity, now: Instant) -> bool {
        // Trunks on one line return one after the other, so this one gets time to follow.
        let usable_since = node.best_trunk().map(|_| self.other_usable_since.get().unwrap_or(now));
        self.other_usable_since.set(usable_since);
        let is_left_behind = usable_since.is_some_and(|since| now >= since + 2 * self.trunk.detection_time());

        let silence = self.trunk.silence().unwrap_or_default();
        let is_new = now.saturating_duration_since(self.began) <= silence + 2 * TRUNK_LOOK_INTERVAL;
        self.is_wait_over() && (is_new || is_left_behind)
    }

    /// Returns true if the carrier does not reach the node any more, while another one may. A carrier that shuts down
    /// still finishes its requests.
    pub(crate) fn has_lost_node(&self, node: &NodeActivity) -> bool {
        !self.trunk.is_retired() && node.trunks.has_better_than(self.trunk.peer())
    }

    /// Returns the time for which the trunk was silent since the last call.
    pub(crate) fn take_stall(&mut self) -> Duration {
        let total = self.trunk.total_silence();
        total.saturating_sub(std::mem::replace(&mut self.silence_seen, total))
    }

    /// Returns true if the carrier has responded since the last call, and that call was recent.
    pub(crate) fn shows_life(&mut self, now: Instant) -> bool {
        let acks = self.trunk.acks_received();
        let before = self.acks_seen.replace((acks, now));
        self.trunk.silence().is_none()
            && before.is_some_and(|(count, seen_at)| count != acks && now < seen_at + 4 * STALL_LOOK_INTERVAL)
    }
}

/// Returns the trunk for a new connection to a node. Waits while all its trunks are silent, up to [`TRUNK_WAIT_MAX`].
pub(crate) async fn wait_for_trunk(node: &NodeActivity) -> Option<Arc<dyn PeerTrunk>> {
    while node.trunks.is_stalled() {
        sleep(STALL_LOOK_INTERVAL).await;
    }
    node.best_trunk()
}

/// Runs a step of opening a connection, which has sent nothing of a request yet. Gives it up if its trunk is silent,
/// and another trunk leads to the node or the time for waiting is over.
pub(crate) async fn run_opening_step<T>(
    node: &NodeActivity,
    carrier: Option<&Carrier>,
    mut step: Pin<&mut impl Future<Output = T>>,
) -> Result<T, CarryError> {
    let Some(carrier) = carrier else { return Ok(step.await) };

    let mut watch = TrunkWatch::new(carrier, sys::now());
    poll_fn(|cx| {
        if let Poll::Ready(output) = step.as_mut().poll(cx) {
            avoid_carrier_if_unreachable(node, carrier);
            return Poll::Ready(Ok(output));
        }
        ready!(watch.poll_leave(cx, |watch| watch.is_wait_over() || node.best_trunk().is_some()));
        Poll::Ready(Err(CarryError::Lost))
    })
    .await
}

/// Makes the next connections to a node prefer other carriers, if this one got no response from its machine.
pub(crate) fn avoid_carrier_if_unreachable(node: &NodeActivity, carrier: &Carrier) {
    if carrier.refusal.get() == Some(&CarryError::Unreachable) {
        node.trunks.avoid(carrier.trunk.peer(), sys::now());
    }
}

/// Waits for a connection for which a carried node has the time `limit`; `None`: the node has used it up. Neither a
/// stall counts, nor the time that it takes to notice one.
pub(crate) async fn timeout_without_stalls<T>(
    node: &NodeActivity,
    limit: Duration,
    mut opening: Pin<&mut impl Future<Output = T>>,
) -> Option<T> {
    let mut left = limit.saturating_add(node.trunks.detection_time());
    while !left.is_zero() {
        let began = sys::now();
        if let Ok(opened) = timeout(STALL_LOOK_INTERVAL, opening.as_mut()).await {
            return Some(opened);
        }
        if !node.trunks.is_stalled() {
            left = left.saturating_sub(sys::now().saturating_duration_since(began));
        }
    }
    None
}

/// Waits for a connection to a carried node. Gives it up if all trunks to the node are silent and `has_other_way`
/// returns true.
pub(crate) async fn leave_stalled_node<T>(
    node: &NodeActivity,
    has_other_way: impl Fn() -> bool,
    mut opening: Pin<&mut impl Future<Output = T>>,
) -> Result<T, CarryError> {
    loop {
        if node.trunks.is_stalled() && has_other_way() {
            return Err(CarryError::NoTrunk);
        }
        if let Ok(opened) = timeout(STALL_LOOK_INTERVAL, opening.as_mut()).await {
            return Ok(opened);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::ops::Range;
    use std::pin::pin;

    use evenkeel_core::model::{NodeKey, PeerId};
    use evenkeel_core::peer_trunk::CarriedStream;

    use super::*;

    /// A trunk whose line passes nothing for a time.
    #[derive(Debug)]
    struct StallingTrunk {
        peer: PeerId,
        stall: Range<Instant>,
    }

    impl PeerTrunk for StallingTrunk {
        fn peer(&self) -> &PeerId {
            &self.peer
        }

        fn is_retired(&self) -> bool {
            false
        }

        fn is_lost(&self) -> bool {
            false
        }

        fn round_trip(&self) -> Duration {
            Duration::ZERO
        }

        fn acks_received(&self) -> u64 {
            0
        }

        fn silence(&self) -> Option<Duration> {
            self.stall.contains(&sys::now()).then(|| self.total_silence())
        }

        fn total_silence(&self) -> Duration {
            sys::now().min(self.stall.end) - self.stall.start
        }

        fn wait_for_silence(self: Arc<Self>) -> SilenceFuture {
            Box::pin(async move {
                if self.silence().is_none() {
                    pending::<()>().await;
                }
            })
        }

        fn streams(&self) -> usize {
            0
        }

        fn open(
            self: Arc<Self>,
            _: NodeKey,
            _: Duration,
            _: Arc<Carrier>,
        ) -> Result<Box<dyn CarriedStream>, CarryError> {
            Err(CarryError::Busy)
        }
    }

    /// Returns a node whose trunks stall for these seconds from now on, and the carrier of a stream on the first trunk.
    fn stalling_node(stalls: &[u64]) -> (NodeActivity, Carrier) {
        let now = sys::now();
        let mut trunks: Vec<Arc<dyn PeerTrunk>> = Vec::new();
        for (index, seconds) in stalls.iter().enumerate() {
            trunks.push(Arc::new(StallingTrunk {
                peer: format!("home-{index}").parse().unwrap(),
                stall: now..now + Duration::from_secs(*seconds),
            }));
        }

        let carrier = Carrier::new(Arc::clone(&trunks[0]));
        let node = NodeActivity::default();
        node.set_trunks(trunks, now);
        (node, carrier)
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_request_waits_for_ten_seconds_of_silence_and_has_no_timeout_meanwhile() {
        for (stall, waited, gets_trunk) in [(5, 5, true), (45, 10, false)] {
            let began = sys::now();
            let (node, _) = stalling_node(&[stall]);
            assert!(node.is_avoided() && !node.must_move_sessions());

            let trunk = timeout_without_stalls(&node, Duration::from_secs(1), pin!(wait_for_trunk(&node))).await;
            assert_eq!(trunk.unwrap().is_some(), gets_trunk);
            assert_eq!((sys::now() - began).as_secs(), waited);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_opening_leaves_a_silent_trunk_as_soon_as_there_is_another_way() {
        for (other_stall, waited) in [(0, 0), (3, 3), (45, 10)] {
            let began = sys::now();
            let (node, carrier) = stalling_node(&[45, other_stall]);
            let opened = run_opening_step(&node, Some(&carrier), pin!(pending::<()>())).await;
            assert_eq!(opened, Err(CarryError::Lost));
            assert_eq!((sys::now() - began).as_secs(), waited);
        }

        let (node, _) = stalling_node(&[45]);
        let opened = leave_stalled_node(&node, || true, pin!(pending::<()>())).await;
        assert_eq!(opened, Err(CarryError::NoTrunk));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_from_before_the_silence_waits_longer_than_a_new_one() {
        let earlier = sys::now();
        sleep(Duration::from_secs(2)).await;
        let (node, carrier) = stalling_node(&[45]);
        let old = TrunkWatch::new(&carrier, earlier);
        let new = TrunkWatch::new(&carrier, sys::now());

        for is_new_overdue in [false, true] {
            sleep(Duration::from_secs(6)).await;
            assert_eq!(new.is_overdue(&node, sys::now()), is_new_overdue);
            assert!(!old.is_overdue(&node, sys::now()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_carrier_that_gets_no_connection_is_avoided_while_there_is_another() {
        for (other_stall, best, is_left) in [(0, "home-1", true), (45, "home-0", false)] {
            let (node, carrier) = stalling_node(&[0, other_stall]);
            let watch = TrunkWatch::new(&carrier, sys::now());
            assert!(!watch.has_lost_node(&node));

            carrier.refusal.set(CarryError::Unreachable).unwrap();
            avoid_carrier_if_unreachable(&node, &carrier);
            assert_eq!(node.best_trunk().unwrap().peer().as_str(), best);
            assert_eq!(watch.has_lost_node(&node), is_left);
            assert_eq!(node.trunks.has_spare_carrier(), is_left);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_sent_request_gives_its_trunk_time_to_return_after_another_one() {
        for (stalls, left_after) in [([22, 20], None), ([45, 20], Some(23)), ([45, 0], Some(10))] {
            let earlier = sys::now();
            sleep(Duration::from_secs(2)).await;
            let began = sys::now();
            let (node, carrier) = stalling_node(&stalls);
            let mut watch = TrunkWatch::new(&carrier, earlier);

            let leaving = poll_fn(|cx| watch.poll_leave(cx, |watch| watch.is_overdue(&node, sys::now())));
            let has_left = timeout(Duration::from_secs(60), leaving).await.is_ok();
            assert_eq!(has_left.then(|| (sys::now() - began).as_secs()), left_after);
        }
    }
}
