//! The part that reports the use of shared limits, bans offenders, and distributes bans and lists.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::{PeerContext, living_peers};
use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::part::{Inbox, Part, Step, follow};
use evenkeel_cluster::shared_entries::SharedEntries;
use evenkeel_cluster::state::State;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::model::{Actions, Catalog, PeerId};
use evenkeel_core::rate_limit::Offense;
use evenkeel_core::sys::{self, DataFolder};
use evenkeel_core::tls::NodeTlsCell;
use evenkeel_core::view;

use super::client_table::ClientUpdate;
use super::handle::{LimitsHandle, LimitsRequest, ProtectedRanges, SavedClients, new_ban};
use super::ledger::REPORT_INTERVAL;
use super::list_source::ListSource;

/// Time after which a report is of no use any more.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);
/// First pause after a peer has not taken an update. It doubles up to the interval of comparisons.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(500);
/// Time between two comparisons of bans and lists with the same peer, for each living peer. So the traffic of a peer
/// does not grow with its cluster.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which an unchanged table is not compared with the same peer again. A peer whose table changes begins a
/// comparison itself.
const UNCHANGED_PAUSE: Duration = Duration::from_secs(30);
/// Interval at which bans are compared with the addresses that are never banned, because these change too.
const REVIEW_INTERVAL: Duration = Duration::from_secs(2);

impl LimitsHandle {
    /// Gives the saved bans and lists to the view, and returns the handle with its children.
    pub fn new(
        shared_entries: &SharedEntries,
        protected: ProtectedRanges,
        lists: &[ListSource],
        tls: &NodeTlsCell,
        folder: &DataFolder,
        saved: SavedClients,
    ) -> (Self, Vec<ChildSpec>) {
        let context = shared_entries.context();
        let inbox = Inbox::default();
        let wake = inbox.add_queue(1, |()| Event::Changed);
        let handle = Self::with_wake(context, protected, folder, saved, wake);
        // This is the first event of the view, so it applies before the peer accepts traffic.
        handle.publish(false);

        let mut children = vec![
            Arc::clone(&handle.writer).child("clients-file"),
            ChildSpec::part::<LimitsPart>(context, handle.clone(), inbox),
        ];
        for list in lists {
            let setup = (list.clone(), handle.clone(), shared_entries.clone(), tls.clone());
            let name = format!("list-{}", list.name);
            children.push(ChildSpec::task(&name, setup, |(list, handle, shared_entries, tls)| {
                list.run(handle, shared_entries, tls)
            }));
        }
        (handle, children)
    }

    /// Ends bans, and gives the table to the view and to its file if it has changed or `is_review` is true.
    pub(super) fn publish(&self, is_review: bool) {
        let mut table = self.lock_table();
        let has_bans = table.expire(sys::wall_now_ms());
        if table.has_changed {
            self.saved.send_replace(Arc::new(table.updates_after(None)));
        }

        if table.has_changed || (has_bans && is_review) {
            let lists = table.to_lists(&self.protected_ranges());
            let is_known = !table.has_changed && *self.context.view.load().client_lists() == lists;
            if !is_known {
                let event = view::Event::ClientLists(Arc::new(lists));
                // If the queue is full, the next call tries again.
                table.has_changed = self.context.view_events.try_send(event).is_err();
            }
        }
    }

    /// Bans the clients that have exceeded a limit, unless they are already banned or protected. Logs only the first.
    fn ban_offenders(&self, mut offenses: Vec<Offense>) {
        let table = self.lock_table();
        offenses.retain(|offense| table.ban(offense.client).is_none());
        drop(table);
        if offenses.is_empty() {
            return;
        }

        let protected = self.protected_ranges();
        offenses.retain(|offense| !protected.overlaps(offense.client));
        let Some(Offense { client, ban, route }) = offenses.first() else {
            return;
        };
        let others = offenses.len() - 1;
        let seconds = ban.as_secs();
        tracing::info!(%client, %route, seconds, others, "Banned a client that has exceeded a limit");

        let to_ban = |offense: Offense| {
            let reason = format!("exceeded a limit of route {}", offense.route);
            new_ban(offense.client, offense.ban, reason)
        };
        let is_own = true;
        self.add(ClientUpdate::Bans(offenses.into_iter().map(to_ban).collect()), is_own);
    }

    /// Sends `peer` the bans and lists that this peer has changed since change number `last_delivered`, which is `None`
    /// before the first delivery. With `should_compare`, also sends the entries in which the two tables differ.
    /// Returns the number of the last change that the peer now has, or `None` if a request failed.
    async fn send_updates(&self, peer: &PeerId, last_delivered: Option<u64>, should_compare: bool) -> Option<u64> {
        let link = self.context.link.as_ref()?;
        let digest = should_compare.then(|| self.lock_table().digest());
        let response = link.call(peer, &LimitsRequest::Compare(digest), UPDATE_TIMEOUT).await;
        let peer_summary = response.ok().flatten()?;

        let (latest_change, updates) = {
            let table = self.lock_table();
            // Before the first delivery, no entry is selected by its number: the comparison finds them all.
            let changed_after = last_delivered.unwrap_or(u64::MAX);
            let updates = table.updates_for(&peer_summary, changed_after, sys::wall_now_ms());
            (table.own_changes, updates)
        };

        for update in updates {
            link.call(peer, &LimitsRequest::Clients(update), UPDATE_TIMEOUT)
                .await
                .ok()?;
        }
        Some(latest_change)
    }
}

enum Event {
    /// The table of clients may have changed.
    Changed,
    /// The updates up to this change were sent to a peer; `None`: they have not arrived.
    Sent(PeerId, Option<u64>),
}

struct LimitsPart {
    handle: LimitsHandle,
    catalog: Arc<Catalog>,
    needs: CatalogNeeds,
    ticks_at: Instant,
    reviews_at: Instant,
    /// The updates that each living peer has got.
    sent: BTreeMap<PeerId, SentUpdates>,
}

/// The work that the limits of a catalog need.
#[derive(Clone, Copy, Default)]
struct CatalogNeeds {
    counts: bool,
    places: bool,
    bans: bool,
}

impl CatalogNeeds {
    fn of(catalog: &Catalog) -> Self {
        let policies = || {
            let actions = catalog
                .routes()
                .iter()
                .filter(|route| route.enabled)
                .map(|route| &route.then);
            actions.flat_map(Actions::limit_policies)
        };
        let mut nodes = catalog.pools().iter().flat_map(|pool| &pool.nodes);
        Self {
            counts: policies().any(|policy| policy.is_shared),
            places: nodes.any(|node| node.max_connections_total.is_some()),
            bans: policies().any(|policy| policy.ban.is_some()),
        }
    }
}

struct SentUpdates {
    incarnation: u64,
    /// The last change that has arrived; `None`: the peer has not got the whole table yet.
    change: Option<u64>,
    /// The earliest time for the next updates; `None` while some are on their way.
    sends_at: Option<Instant>,
    /// The pause before that time.
    pause: Duration,
    compares_at: Instant,
    /// The digest of this peer's table at the last comparison, and its time; `None` after a failed request.
    compared: Option<(u64, Instant)>,
}

impl SentUpdates {
    /// Creates the state of a peer that has received nothing yet.
    fn new(incarnation: u64, now: Instant) -> Self {
        Self {
            incarnation,
            change: None,
            sends_at: Some(now),
            pause: Duration::ZERO,
            compares_at: now,
            compared: None,
        }
    }

    /// Returns the time of the next updates or comparison; `None` while updates are on their way.
    fn next_due_at(&self, latest_change: u64) -> Option<Instant> {
        let sends_at = self.sends_at?;
        let has_all_changes = self.change == Some(latest_change);
        if has_all_changes {
            Some(sends_at.max(self.compares_at))
        } else {
            Some(sends_at)
        }
    }

    /// Postpones a due comparison by `interval` if it would repeat a recent one. `digest` is that of this peer's table.
    fn skip_repeated_comparison(&mut self, digest: u64, interval: Duration, now: Instant) {
        let is_repeated = self
            .compared
            .is_some_and(|(compared, at)| compared == digest && now < at + UNCHANGED_PAUSE);
        if is_repeated {
            self.compares_at = sys::next_tick(now, interval);
        } else {
            self.compared = Some((digest, now));
        }
    }

    /// Spawns a task that sends `peer` its missing updates, and compares the tables if a comparison is due.
    fn start_sending(&mut self, handle: LimitsHandle, peer: PeerId, step: &mut Step<Event>) {
        let last_delivered = self.change;
        let should_compare = last_delivered.is_none() || self.compares_at <= step.now;
        // Nothing more is sent to this peer until `Event::Sent` sets the next time.
        self.sends_at = None;
        if should_compare {
            self.compares_at = step.now + compare_interval(&step.state);
        }

        step.spawn(async move {
            let arrived = handle.send_updates(&peer, last_delivered, should_compare).await;
            Event::Sent(peer, arrived)
        });
    }
}

impl Part for LimitsPart {
    const NAME: &'static str = "limits";
    type Setup = LimitsHandle;
    type Event = Event;

    async fn start(context: PeerContext, handle: LimitsHandle) -> Result<Self, String> {
        let catalog = Arc::clone(&context.state.load().applied.catalog);
        let now = sys::now();
        let needs = CatalogNeeds::of(&catalog);
        Ok(Self {
            handle,
            catalog,
            needs,
            ticks_at: now,
            reviews_at: now,
            sent: BTreeMap::new(),
        })
    }

    fn on_wake(&mut self, step: &mut Step<Event>) {
        self.handle
            .limiter
            .set_peers(step.state.members.ordinary().count().max(1));
        if follow(&mut self.catalog, &step.state.applied.catalog) {
            let before = std::mem::replace(&mut self.needs, CatalogNeeds::of(&self.catalog));
            if before.places && !self.needs.places {
                for pool in self.handle.context.view.load().pools() {
                    for node in pool.instances.iter() {
                        _ = node.live.set_places(0);
                    }
                    pool.live.wake_all();
                }
            }
        }
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        if let Event::Sent(peer, change) = event
            && let Some(sent) = self.sent.get_mut(&peer).filter(|sent| sent.sends_at.is_none())
        {
            if change.is_none() {
                sent.compared = None;
            }
            sent.change = change.or(sent.change);
            let longer = (sent.pause * 2).min(compare_interval(&step.state)).max(RETRY_PAUSE_MIN);
            sent.pause = if change.is_some() { Duration::ZERO } else { longer };
            sent.sends_at = Some(step.now + sent.pause);
        }
    }

    /// Reports the use of limits at each tick, and passes changed bans and lists on to the view and the other peers.
    /// Returns the time at which there is work again.
    fn advance(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        let is_tick = self.ticks_at <= step.now;
        if is_tick {
            self.ticks_at = step.now + REPORT_INTERVAL;
            self.report(step);
        }

        if is_tick || self.handle.lock_table().has_changed {
            // The addresses that are never banned can change, so a review checks even unchanged bans against them.
            let is_review = self.reviews_at <= step.now;
            if is_review {
                self.reviews_at = step.now + REVIEW_INTERVAL;
            }
            self.handle.publish(is_review);
        }

        let sends_at = self.send_updates(step);

        let ticks_at = self.needs_ticks().then_some(self.ticks_at);
        [ticks_at, sends_at].into_iter().flatten().min()
    }
}

fn compare_interval(state: &State) -> Duration {
    COMPARE_INTERVAL * u32::try_from(state.members.iter().count()).unwrap_or(1)
}

impl LimitsPart {
    /// Takes what the workers have counted, and tells the other peers.
    fn report(&self, step: &mut Step<Event>) {
        let LimitsHandle { limiter, context, .. } = &self.handle;
        let mut recent = limiter.take_recent_use();
        self.handle.ban_offenders(std::mem::take(&mut recent.offenses));
        if !(self.needs.counts || self.needs.places || limiter.has_users()) {
            return;
        }

        let mut ledger = sys::lock(&self.handle.ledger);
        if self.needs.places {
            ledger.divide_places(&context.own.id, &context.view.load());
        }
        let Some(report) = ledger.report(limiter, recent, step.now).map(LimitsRequest::Use) else {
            return;
        };
        let calls = context.call_each(&report, living_peers(&step.state.peers), REPORT_TIMEOUT);
        step.perform(async { drop(calls.join_all().await) });
    }

    /// Returns true if limits, bans or lists need regular work. Otherwise, the part sleeps instead of ticking.
    fn needs_ticks(&self) -> bool {
        let CatalogNeeds { counts, places, bans } = self.needs;
        counts || self.handle.limiter.has_users() || places || bans || self.handle.lock_table().has_work()
    }

    /// Sends the changes of this peer to the others. Compares the table with a peer that has just started or returned,
    /// and with each at an interval. Returns the time at which the next of these is due.
    fn send_updates(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        let state = Arc::clone(&step.state);
        let table = self.handle.lock_table();
        let now = step.now;

        forget_dead_and_restarted_peers(&mut self.sent, &state.peers);
        if table.is_empty() {
            return None;
        }

        let mut deadlines = Vec::new();
        for row in living_rows(&state.peers) {
            let sent = self
                .sent
                .entry(row.id.clone())
                .or_insert_with(|| SentUpdates::new(row.incarnation, now));
            if sent.compares_at <= now && sent.sends_at.is_some_and(|at| at <= now) {
                sent.skip_repeated_comparison(table.digest(), compare_interval(&state), now);
            }

            match sent.next_due_at(table.own_changes) {
                Some(due_at) if due_at <= now => sent.start_sending(self.handle.clone(), row.id.clone(), step),
                Some(due_at) => deadlines.push(due_at),
                // The previous updates are still on their way.
                None => {}
            }
        }
        deadlines.into_iter().min()
    }
}

/// Forgets what was sent to each peer that has died or restarted, so that its whole table is compared again. An entry
/// stays while its updates are on their way.
fn forget_dead_and_restarted_peers(sent_by_peer: &mut BTreeMap<PeerId, SentUpdates>, rows: &[PeerRow]) {
    sent_by_peer.retain(|peer, sent| {
        let is_sending = sent.sends_at.is_none();
        is_sending || living_rows(rows).any(|row| row.id == *peer && row.incarnation == sent.incarnation)
    });
}

/// Returns the whole rows of the peers whose ids [`living_peers`] returns.
fn living_rows(rows: &[PeerRow]) -> impl Iterator<Item = &PeerRow> {
    rows.iter()
        .filter(|&row| living_peers(std::slice::from_ref(row)).next().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_is_skipped_only_if_it_repeats_a_recent_one() {
        let start = sys::now();
        let mut sent = SentUpdates::new(1, start);
        for (seconds, digest, is_due) in [(0, 7, true), (2, 7, false), (4, 8, true), (32, 8, false), (34, 8, true)] {
            let now = start + Duration::from_secs(seconds);
            sent.skip_repeated_comparison(digest, COMPARE_INTERVAL, now);
            assert_eq!(sent.compares_at <= now, is_due, "after {seconds} s");
        }
    }
}
