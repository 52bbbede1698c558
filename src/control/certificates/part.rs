//! Starts the work that is due for the certificates of the catalog, one task at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::gossip::leader_known_elsewhere;
use evenkeel_cluster::part::{Part, Step, follow};
use evenkeel_cluster::secrets::SecretTable;
use evenkeel_core::model::{Catalog, WantedCertificate};
use evenkeel_core::sys;
use tokio::time::sleep;

use super::handle::CertificateHandle;
use super::order::{adopt_file, find_file, perform_step};
use super::schedule::choose_orderer;
use super::store;

/// Time without a leader after which another peer orders. An election takes far less.
const ORDER_WITHOUT_LEADER_AFTER: Duration = Duration::from_secs(10);
/// Longest time between two looks at the certificates. Listeners and the wall clock change without an event.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Longest pause for all certificates after the authority has asked to wait. Its limit may be one of the account, or of
/// a single domain.
const PAUSE_FOR_ALL_MAX: Duration = Duration::from_secs(60);

pub(super) struct Orders {
    handle: CertificateHandle,
    is_busy: bool,
    /// The catalog and the secrets at the last look.
    seen: (Arc<Catalog>, Arc<SecretTable>),
    look_at: Instant,
}

/// The end of a task.
pub(super) struct TaskDone;

impl Part for Orders {
    const NAME: &'static str = "certificates";
    type Setup = CertificateHandle;
    type Event = TaskDone;

    async fn start(_: PeerContext, handle: CertificateHandle) -> Result<Self, String> {
        Ok(Self { handle, is_busy: false, seen: Default::default(), look_at: sys::now() })
    }

    fn on_event(&mut self, _: TaskDone, step: &mut Step<TaskDone>) {
        (self.is_busy, self.look_at) = (false, self.look_at.min(step.now + Duration::from_millis(100)));
    }

    fn advance(&mut self, step: &mut Step<TaskDone>) -> Option<Instant> {
        let catalog = Arc::clone(&step.state.applied.catalog);
        let acme = catalog.acme().filter(|_| !self.is_busy)?;
        let table = self.handle.secrets.table();
        let is_changed = follow(&mut self.seen.0, &catalog) | follow(&mut self.seen.1, &table);
        if !is_changed && step.now < self.look_at {
            return Some(self.look_at);
        }
        self.look_at = step.now + LOOK_INTERVAL;
        let Some(is_orderer) = self.is_orderer(step) else { return Some(self.look_at) };
        let (handle, files, now_ms) = (self.handle.clone(), (self.handle.listeners)().certificates, sys::wall_now_ms());
        let mut with_files = catalog.certificates().iter().map(|of| (of, find_file(&table, of, &files, now_ms)));
        let has_room = |of: &&WantedCertificate| table.has_room() || store::certificate_end_ms(&table, of).is_some();
        if let Some((wanted, Some(file))) = with_files.find(|(of, file)| file.is_some() && has_room(of)) {
            let (wanted, file) = (wanted.clone(), file.clone());
            self.run(step, async move { adopt_file(&handle.secrets, &wanted, &file).await });
        } else if is_orderer {
            let steps = catalog
                .certificates()
                .iter()
                .filter(has_room)
                .map(|of| (of, store::current_status(&table, of).next_step(&acme.directory)));
            if let Some((wanted, _)) =
                steps.filter(|(_, (_, at_ms))| *at_ms <= now_ms).min_by_key(|(_, (_, at_ms))| *at_ms)
            {
                let (acme, wanted) = (acme.clone(), wanted.clone());
                self.run(step, async move {
                    perform_step(&handle, &acme, &wanted).await;
                    let failure = store::read_status(&handle.secrets.table(), &wanted).failure;
                    let asked_ms =
                        failure.map_or(0, |failure| failure.not_before_ms.saturating_sub(sys::wall_now_ms()));
                    sleep(Duration::from_millis(asked_ms).min(PAUSE_FOR_ALL_MAX)).await;
                });
            }
        }
        Some(self.look_at)
    }
}

impl Orders {
    /// Returns whether this peer orders; `None` while it does not know enough of the cluster to do anything.
    fn is_orderer(&self, step: &Step<TaskDone>) -> Option<bool> {
        let (secrets, state) = (&self.handle.secrets, &step.state);
        let is_electing = step.now.saturating_duration_since(state.election.since) < ORDER_WITHOUT_LEADER_AFTER;
        // An authority may ask this peer at once, so its listeners have to be open.
        if secrets.context().readiness.check().is_err() || state.lags() || (state.leader().is_none() && is_electing) {
            return None;
        }
        let keepers = secrets.keepers()?;
        let leader = state.leader().or(leader_known_elsewhere(&state.peers));
        // A new leader may not be a member here yet.
        let is_unknown = leader.is_some_and(|leader| !state.members.contains(leader)) && is_electing;
        Some(!is_unknown && choose_orderer(leader, &keepers) == Some(&state.members.own().id))
    }

    /// Runs a task. An order goes on if another peer becomes the leader: two orders at once do no harm.
    fn run(&mut self, step: &mut Step<TaskDone>, task: impl Future<Output = ()> + Send + 'static) {
        self.is_busy = true;
        step.spawn(async {
            task.await;
            TaskDone
        });
    }
}
