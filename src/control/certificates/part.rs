//! Starts the work that is due for the certificates of the catalog, a few tasks at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::part::{Part, Step, follow};
use evenkeel_cluster::shared_entries::EntryTable;
use evenkeel_core::model::{AcmeAuthority, Catalog, WantedCertificate};
use evenkeel_core::sys;

use super::handle::CertificateHandle;
use super::order::{adopt_file, find_file, perform_step};
use super::ordered::OrderedCertificate;
use super::schedule::choose_orderer;
use super::slots::Slots;
use super::store;

/// Time without a leader after which another peer orders. An election takes far less.
const ORDER_WITHOUT_LEADER_AFTER: Duration = Duration::from_secs(10);
/// Longest time between two looks at the certificates. Listeners and the wall clock change without an event.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Orders {
    handle: CertificateHandle,
    slots: Slots,
    /// The catalog and the secrets at the last look.
    seen_catalog: Arc<Catalog>,
    seen_secrets: Arc<EntryTable>,
    look_at: Instant,
}

/// The end of a task.
pub(super) struct TaskDone {
    slot: usize,
    /// The time for which the authority has asked to wait.
    retry_after: Duration,
}

impl Part for Orders {
    const NAME: &'static str = "certificates";
    type Setup = CertificateHandle;
    type Event = TaskDone;

    async fn start(_: PeerContext, handle: CertificateHandle) -> Result<Self, String> {
        Ok(Self {
            handle,
            slots: Slots::default(),
            seen_catalog: Arc::default(),
            seen_secrets: Arc::default(),
            look_at: sys::now(),
        })
    }

    fn on_event(&mut self, done: TaskDone, step: &mut Step<TaskDone>) {
        self.slots.release(done.slot, done.retry_after, step.now);
        self.look_at = self.look_at.min(step.now + Duration::from_millis(100));
    }

    /// Starts tasks for certificates after each change and at an interval. Returns when to run again.
    fn advance(&mut self, step: &mut Step<TaskDone>) -> Option<Instant> {
        let catalog = Arc::clone(&step.state.applied.catalog);
        if self.slots.is_full() {
            return None;
        }

        let acme = catalog.acme()?;

        let table = self.handle.shared_entries.table();
        let has_new_catalog = follow(&mut self.seen_catalog, &catalog);
        let has_new_secrets = follow(&mut self.seen_secrets, &table);
        if has_new_catalog || has_new_secrets || self.look_at <= step.now {
            self.look_at = sys::next_tick(step.now, LOOK_INTERVAL);
            self.start_tasks(acme, step);
        }
        Some(self.look_at)
    }
}

impl Orders {
    /// Adopts the certificate files of this peer. If this peer orders for the cluster, also starts the due steps.
    fn start_tasks(&mut self, acme: &AcmeAuthority, step: &mut Step<TaskDone>) {
        let Some(is_orderer) = self.is_orderer(step) else {
            // This peer is not ready, or does not know enough of the cluster yet.
            return;
        };

        let certificates = self.handle.list();
        self.adopt_files(&certificates, acme, step);
        if is_orderer {
            self.start_due_steps(&certificates, acme, step);
        }
    }

    /// Returns whether this peer orders; `None` while it does not know enough of the cluster to do anything.
    fn is_orderer(&self, step: &Step<TaskDone>) -> Option<bool> {
        let shared_entries = &self.handle.shared_entries;
        let state = &step.state;
        let is_electing = step.now.saturating_duration_since(state.election.since) < ORDER_WITHOUT_LEADER_AFTER;
        // An authority may ask this peer at once, so its listeners have to be open.
        if shared_entries.context().readiness.check().is_err()
            || state.lags()
            || (state.leader().is_none() && is_electing)
        {
            return None;
        }

        let keepers = shared_entries.keepers()?;
        let leader = state.leader_known_anywhere();
        // A new leader may not be a member here yet.
        let is_unknown = leader.is_some_and(|leader| !state.members.contains(leader)) && is_electing;
        Some(!is_unknown && choose_orderer(leader, &keepers) == Some(&state.members.own().id))
    }

    /// Shares the files of this peer that can serve in place of an order.
    fn adopt_files(&mut self, certificates: &[OrderedCertificate], acme: &AcmeAuthority, step: &mut Step<TaskDone>) {
        let table = self.handle.shared_entries.table();
        let files = (self.handle.listeners)().certificates;
        let now_ms = sys::wall_now_ms();

        for OrderedCertificate { wanted, .. } in certificates {
            let Some(file) = find_file(&table, wanted, &files, now_ms).cloned() else {
                continue;
            };
            if !has_room(&table, wanted) {
                continue;
            }
            let Some(slot) = self.slots.acquire(wanted, acme) else {
                continue;
            };

            let shared_entries = self.handle.shared_entries.clone();
            let wanted = wanted.clone();
            step.spawn(async move {
                adopt_file(&shared_entries, &wanted, &file).await;
                TaskDone {
                    slot,
                    retry_after: Duration::ZERO,
                }
            });
        }
    }

    /// Starts the steps that have been due longest. An order goes on if another peer becomes the leader: two orders at
    /// once do no harm.
    fn start_due_steps(
        &mut self,
        certificates: &[OrderedCertificate],
        acme: &AcmeAuthority,
        step: &mut Step<TaskDone>,
    ) {
        let table = self.handle.shared_entries.table();
        let now_ms = sys::wall_now_ms();

        let mut due = Vec::new();
        for certificate in certificates {
            // A domain is paused at the authority's rate limit for new certificates, which does not apply to renewals.
            let is_new = certificate.status_in_use().issued.is_none();
            if is_new && self.slots.is_paused(&certificate.wanted, step.now) {
                continue;
            }

            for OrderedCertificate { wanted, .. } in certificate.with_reduced() {
                let (_, at_ms) = store::current_status(&table, wanted).next_step(&acme.directory);
                if at_ms <= now_ms && has_room(&table, wanted) {
                    due.push((at_ms, wanted));
                }
            }
        }

        due.sort_by_key(|(at_ms, _)| *at_ms);

        for (_, wanted) in due {
            if let Some(slot) = self.slots.acquire(wanted, acme) {
                step.spawn(run_step(self.handle.clone(), acme.clone(), wanted.clone(), slot));
            }
        }
    }
}

fn has_room(table: &EntryTable, wanted: &WantedCertificate) -> bool {
    table.has_room() || store::certificate_end_ms(table, wanted).is_some()
}

async fn run_step(handle: CertificateHandle, acme: AcmeAuthority, wanted: WantedCertificate, slot: usize) -> TaskDone {
    perform_step(&handle, &acme, &wanted, slot).await;

    let failure = store::current_status(&handle.shared_entries.table(), &wanted).failure;
    let not_before_ms = failure.map_or(0, |failure| failure.not_before_ms);
    TaskDone {
        slot,
        retry_after: Duration::from_millis(not_before_ms.saturating_sub(sys::wall_now_ms())),
    }
}
