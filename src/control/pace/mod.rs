//! Shares the [pace](evenkeel_core::balance::pace) of nodes with the other peers of this region, within milliseconds.
//!
//! Only pools with recent requests are shared, and only if these take longer than a report does. A peer announces such a
//! pool to its region once a second, and sends every change only to the peers that have announced it too. So a cluster
//! without traffic, or with traffic at one peer, sends next to nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::link::{Channel, MessageTarget, ReceivedMessage};
use evenkeel_cluster::part::{Inbox, Part, Step};
use evenkeel_cluster::state::State;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_cluster::wire::PaceMessage;
use evenkeel_core::balance::PoolActivity;
use evenkeel_core::balance::pace::{NodePace, SharedPace};
use evenkeel_core::model::{NodeKey, PaceReport, PeerId, PeerState, PoolName};
use evenkeel_core::settings::CatalogLevel;
use evenkeel_core::sys;
use evenkeel_core::view::{NodeView, PoolView, View};
use tokio::sync::mpsc;

/// Minimum time between two rounds of messages for each peer that gets one, which bounds the cost in a large region.
const GAP_PER_PEER: Duration = Duration::from_millis(2);
/// The same time as a multiple of that by which the last round was late, and the limit for that. This thread has a higher
/// priority than the workers, so at a peer that lacks CPU time, reports would take it away from the requests.
const GAP_PER_DELAY: u32 = 4;
const DELAYED_GAP_MAX: Duration = Duration::from_millis(100);
/// Delay that timers have on an idle machine.
const USUAL_DELAY: Duration = Duration::from_millis(2);
/// Interval at which pools with requests are looked for and announced.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which unchanged counts are sent again, and old ones of other peers are dropped.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);
/// Time after its last request for which a pool is shared.
const SHARED_FOR: Duration = Duration::from_secs(10);

/// Returns the child that shares the pace of nodes. `messages` are those of other peers.
pub fn pace_child(context: &PeerContext, messages: mpsc::Receiver<ReceivedMessage>) -> ChildSpec {
    let inbox = Inbox::default().with(messages, Event::Received);
    let changes = inbox.add_queue(1, |()| Event::Changed);
    ChildSpec::part::<PaceSharing>(context, changes, inbox)
}

enum Event {
    /// A shared pool has something to report.
    Changed,
    Received(ReceivedMessage),
}

struct PaceSharing {
    context: PeerContext,
    changes: mpsc::Sender<()>,
    /// The number of slots that each pool with traffic had given out at the last survey.
    slots_taken: BTreeMap<PoolName, u32>,
    shared: BTreeMap<PoolName, SharedPool>,
    message_number: u64,
    /// Time of the first change that is not reported.
    changed_at: Option<Instant>,
    /// The shortest time between two reports that a shared pool needs.
    gap: Duration,
    /// The earliest time for the next messages, and the times of the next survey and renewal.
    sends_at: Instant,
    surveys_at: Instant,
    renews_at: Instant,
}

/// A pool whose pace is shared until this is dropped.
struct SharedPool {
    live: Arc<PoolActivity>,
    partners: SharedPace,
    used_at: Instant,
    /// True if the last report has counts, which the others drop unless they are renewed.
    needs_renewal: bool,
}

impl Drop for SharedPool {
    fn drop(&mut self) {
        self.live.pace.end_sharing();
    }
}

/// The reason for a round of messages. Each includes those before it.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum SendOccasion {
    Change,
    Renewal,
    Announcement,
}

impl Part for PaceSharing {
    const NAME: &'static str = "pace";
    type Setup = mpsc::Sender<()>;
    type Event = Event;

    async fn start(context: PeerContext, changes: mpsc::Sender<()>) -> Result<Self, String> {
        let now = sys::now();
        let sharing = Self {
            context,
            changes,
            slots_taken: BTreeMap::new(),
            shared: BTreeMap::new(),
            message_number: 0,
            changed_at: None,
            gap: Duration::ZERO,
            sends_at: now,
            surveys_at: now,
            renews_at: now,
        };
        // The counts that a failed predecessor has published would never expire.
        sharing.drop_counts_of_unshared_pools(&sharing.context.view.load(), now);
        Ok(sharing)
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        match event {
            Event::Changed => self.changed_at = self.changed_at.or(Some(step.now)),
            Event::Received(message) => self.receive(&message, step.now),
        }
    }

    fn advance(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        let now = step.now;
        let view = self.context.view.load();
        let mut occasion = (self.changed_at.is_some() && self.sends_at <= now).then_some(SendOccasion::Change);
        if self.renews_at <= now {
            self.renews_at = now + RENEWAL_INTERVAL;
            self.drop_old_counts(&view, now);
            occasion = Some(SendOccasion::Renewal);
        }
        if self.surveys_at <= now {
            self.surveys_at = sys::next_tick(now, SURVEY_INTERVAL);
            self.survey(&view, now);
            occasion = Some(SendOccasion::Announcement);
        }
        if let Some(occasion) = occasion {
            self.send(&view, &step.state, occasion, now);
        }

        let renews_at = (!self.shared.is_empty()).then_some(self.renews_at);
        let sends_at = self.changed_at.and(Some(self.sends_at));
        [Some(self.surveys_at), renews_at, sends_at].into_iter().flatten().min()
    }
}

impl PaceSharing {
    /// Begins to share the pools that need it, and ends that for the others.
    fn survey(&mut self, view: &View, now: Instant) {
        let mut slots_before = std::mem::take(&mut self.slots_taken);
        for pool in view.pools().filter(|pool| has_measured_pace(pool)) {
            let name = &pool.settings().name;
            let (in_flight, slots_taken) = pool.live.in_flight_and_slots_taken();
            self.slots_taken.insert(name.clone(), slots_taken);
            let is_working = in_flight > 0 && paces_of(pool).any(|(_, pace)| pace.working_here() > 0);
            let request_count = slots_taken.wrapping_sub(slots_before.remove(name).unwrap_or_default());
            let node_count = pool.instances.with_nodes().len().max(1);
            let rate = request_count as f32 / SURVEY_INTERVAL.as_secs_f32() / node_count as f32;
            if (request_count > 0 || is_working) && pool.live.pace.is_worth_sharing(rate, now) {
                self.share(pool, now);
            }
        }

        let was_sharing = !self.shared.is_empty();
        self.shared
            .retain(|name, shared| view.pool(name).is_some() && now < shared.used_at + SHARED_FOR);
        if was_sharing {
            self.drop_counts_of_unshared_pools(view, now);
        }

        let shared_pools = self.shared.keys().filter_map(|name| view.pool(name));
        let gaps = shared_pools.map(|pool| pool.live.pace.report_gap(paces_of(pool).map(|(_, pace)| pace)));
        self.gap = gaps.min().unwrap_or_default();
    }

    /// Drops the counts of other peers where no report would renew them. A node takes them along to another pool.
    fn drop_counts_of_unshared_pools(&self, view: &View, now: Instant) {
        for pool in view.pools() {
            if !self.shared.contains_key(&pool.settings().name) {
                SharedPace::default().publish(&pool.live.pace, paces_of(pool), now);
            }
        }
    }

    fn share(&mut self, pool: &PoolView, now: Instant) {
        let name = &pool.settings().name;
        if let Some(shared) = self
            .shared
            .get_mut(name)
            .filter(|shared| Arc::ptr_eq(&shared.live, &pool.live))
        {
            shared.used_at = now;
            return;
        }

        let changes = self.changes.clone();
        // If the queue is full, the part knows already.
        pool.live.pace.begin_sharing(Box::new(move || _ = changes.try_send(())));
        let shared = SharedPool {
            live: Arc::clone(&pool.live),
            partners: SharedPace::default(),
            used_at: now,
            needs_renewal: false,
        };
        self.shared.insert(name.clone(), shared);
    }

    fn drop_old_counts(&mut self, view: &View, now: Instant) {
        for (name, shared) in &mut self.shared {
            if let Some(pool) = view.pool(name) {
                shared.partners.publish(&pool.live.pace, paces_of(pool), now);
            }
        }
    }

    fn receive(&mut self, message: &ReceivedMessage, now: Instant) {
        let Ok(PaceMessage { number, pools }) = PaceMessage::decode(&message.bytes) else {
            return;
        };
        let view = self.context.view.load();
        let is_on_this_machine = message.address.ip().to_canonical().is_loopback();
        for (name, mut report) in pools {
            let Some(pool) = view.pool(&name) else { continue };
            let Some(shared) = self.shared.get_mut(&name) else {
                continue;
            };
            // The queue and the overload of a peer with nodes of its own say nothing about those here.
            let mut regular_nodes = pool.instances.iter().filter(|node| !node.settings().backup);
            if !regular_nodes.any(|node| is_common(node, is_on_this_machine)) {
                continue;
            }
            let find_node = |key: NodeKey| {
                let (of_node, node) = view.node_by_key(key)?;
                let is_same_node = Arc::ptr_eq(&of_node.live, &pool.live) && is_common(node, is_on_this_machine);
                is_same_node.then_some(&*node.live.pace)
            };
            report.retain_nodes(|key| find_node(key).is_some());

            let pace = &pool.live.pace;
            let node_count = pool.instances.with_nodes().len();
            shared
                .partners
                .receive(pace, (&message.from, number, report), find_node, node_count, now);
            shared.partners.publish(pace, paces_of(pool), now);
            pool.live.queue.wake_held();
        }
    }

    fn send(&mut self, view: &View, state: &State, occasion: SendOccasion, now: Instant) {
        let due_at = self.changed_at.take().map_or(now, |at| at.max(self.sends_at));
        let delay = now.saturating_duration_since(due_at + USUAL_DELAY);
        let mut reports: BTreeMap<&PeerId, Vec<(PoolName, PaceReport)>> = BTreeMap::new();
        for (name, shared) in &mut self.shared {
            let is_due = match occasion {
                SendOccasion::Change => false,
                SendOccasion::Renewal => shared.needs_renewal,
                SendOccasion::Announcement => true,
            };
            let pace = &shared.live.pace;
            let Some(pool) = view.pool(name) else { continue };
            // Without partners, the change stays noticed, so that requests do not wake this part again.
            if !is_due && (!pace.has_news() || shared.partners.is_empty()) {
                continue;
            }

            let report = pace.take_report(paces_of(pool), || pool.live.queue.held_since(), now);
            shared.needs_renewal = !report.is_idle();
            for peer in neighbors(state, &self.context) {
                if occasion == SendOccasion::Announcement || shared.partners.is_partner(peer) {
                    reports.entry(peer).or_default().push((name.clone(), report.clone()));
                }
            }
        }

        let mut message_count = 0;
        for (peer, pools) in reports {
            message_count += self.send_reports(peer, &pools);
        }
        let delayed_gap = (GAP_PER_DELAY * delay).min(DELAYED_GAP_MAX);
        self.sends_at = now + self.gap.max(GAP_PER_PEER * message_count).max(delayed_gap);
    }

    /// Sends reports to a peer, and returns the number of messages.
    fn send_reports(&mut self, peer: &PeerId, pools: &[(PoolName, PaceReport)]) -> u32 {
        self.message_number += 1;
        let message = PaceMessage {
            number: self.message_number,
            pools: pools.to_vec(),
        };
        match (message.encode(), &self.context.link) {
            (Ok(bytes), Some(link)) => {
                link.send(MessageTarget::Peer(peer.clone()), Channel::Pace, bytes.into());
                1
            }
            (Err(_too_long), _) if pools.len() > 1 => {
                let (first, second) = pools.split_at(pools.len() / 2);
                self.send_reports(peer, first) + self.send_reports(peer, second)
            }
            _ => 0,
        }
    }
}

/// Returns true if the pool has had responses, and its picks could use the reports of other peers.
fn has_measured_pace(pool: &PoolView) -> bool {
    pool.live.pace.usual_time().is_some() && pool.settings().balances_by_pace()
}

/// Returns true if another peer of this region means the same server by this node.
fn is_common(node: &NodeView, is_peer_on_this_machine: bool) -> bool {
    let is_on_loopback = node
        .addresses
        .first()
        .is_some_and(|address| address.ip().to_canonical().is_loopback());
    !node.settings().is_local() && (!is_on_loopback || is_peer_on_this_machine || node.settings().is_carried)
}

fn paces_of(pool: &PoolView) -> impl Iterator<Item = (NodeKey, &NodePace)> {
    pool.instances.iter().map(|node| (node.key, &*node.live.pace))
}

/// Returns the other peers of this region that understand reports.
fn neighbors<'s>(state: &'s State, context: &PeerContext) -> impl Iterator<Item = &'s PeerId> {
    let rows = state.peers.iter().filter(|row| {
        let is_near = row.id != context.own.id && row.region.as_ref() == Some(&context.own.region);
        is_near && row.state == PeerState::Alive && row.level >= Some(CatalogLevel::V0_4)
    });
    rows.map(|row| &row.id)
}
