//! The access of sources, of the API and of other peers to the listings.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::part::Inbox;
use evenkeel_cluster::saved::SavedFile;
use evenkeel_cluster::shared_entries::SharedEntries;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{AdminState, NodeId, NodeOrigin, PeerId, PoolName, RegionName, Verdict};
use evenkeel_core::sys::command::Commands;
use evenkeel_core::sys::{self, DataFolder};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use super::instance::{Listing, OwnPeer, Reports, Source};
use super::lease::{LeaseTable, TableFullError, read_ended, report_interval};
use super::merge::{InstanceStatus, list_instances, merge};
use super::part::{DiscoveryPart, Event};
use super::settings::SourceSettings;
use crate::problems::{Problem, ProblemCode};

/// The file with the listings of all peers.
pub const DISCOVERED: SavedFile = SavedFile {
    name: "discovered.json",
    bytes_max: 16 * 1024 * 1024,
    pause: Duration::from_secs(1),
    if_lost: "After a start, discovered nodes get no traffic until their sources report them.",
};

/// A request of another peer.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DiscoveryRequest {
    /// Delivers all listings of the sender.
    Report(Vec<Listing>),
    /// Asks for a report, because the sender has listings of the receiver and gets no news of them.
    Repeat,
    /// Ends the registration of an instance.
    Deregister(NodeId),
    /// Passes on the working instances of a dead peer, which the receiver may have missed or dropped.
    Orphans(PeerId, Vec<Listing>),
    /// Asks whether other pools than these have a working instance in a region. A starting peer waits for them.
    HasMorePools(RegionName, Vec<PoolName>),
}

impl PeerCall for DiscoveryRequest {
    /// False if the registration did not exist, or if there are no more pools.
    type Response = bool;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Discovery)
    }
}

/// The discovered instances of this peer and the others. All clones share them.
#[derive(Clone, Debug)]
pub struct DiscoveryHandle {
    pub(super) context: PeerContext,
    pub(super) shared_entries: SharedEntries,
    pub(super) own: OwnPeer,
    pub(super) saved: watch::Sender<Arc<Reports>>,
    table: Arc<Mutex<LeaseTable>>,
    /// The last error of each source of this peer that fails, and the time of its first one in milliseconds since 1970.
    failures: Arc<Mutex<BTreeMap<Source, (String, u64)>>>,
    wake: mpsc::Sender<()>,
}

impl DiscoveryHandle {
    /// Adds the saved instances to the catalog, and returns the handle with the children for the sources. `address` is
    /// the one at which other peers reach this one.
    pub fn new(
        shared_entries: &SharedEntries,
        address: Option<IpAddr>,
        sources: &[SourceSettings],
        commands: &Commands,
        folder: &DataFolder,
        mut saved: Reports,
    ) -> (Self, Vec<ChildSpec>) {
        let context = shared_entries.context();
        let own = context.own.id.clone();
        let now = sys::now();

        let is_in_cluster = address.is_some();
        remove_obsolete_listings(&mut saved, &own, sources, is_in_cluster);
        let mut table = LeaseTable::new(own.clone(), saved, now);
        table.set_ended(read_ended(&shared_entries.table()));
        context
            .state
            .update_and_wake_if(|state| state.set_discovered(merge(&own, &table.leases(now))));

        let inbox = Inbox::default();
        let region = Some(context.own.region.clone()).filter(|region| *region != RegionName::default());
        let handle = Self {
            context: context.clone(),
            shared_entries: shared_entries.clone(),
            own: OwnPeer {
                peer: own,
                region,
                address,
            },
            saved: watch::Sender::default(),
            table: Arc::new(Mutex::new(table)),
            failures: Arc::default(),
            wake: inbox.add_queue(1, |()| Event::Changed),
        };

        let mut children = vec![
            DISCOVERED.child("discovered-file", folder, handle.saved.subscribe()),
            ChildSpec::part::<DiscoveryPart>(context, handle.clone(), inbox),
        ];
        for (source, number) in sources.iter().zip(1..) {
            let setup = (source.clone(), handle.clone(), commands.clone());
            let name = format!("discover-{number}");
            children.push(ChildSpec::task(&name, setup, |(source, handle, commands)| {
                source.run(handle, commands)
            }));
        }

        (handle, children)
    }

    /// Returns the region of this peer if it is private, so that other regions may have the same addresses.
    pub(super) fn private_region(&self) -> Option<&RegionName> {
        self.own
            .region
            .as_ref()
            .filter(|region| self.context.state.load().applied.catalog.is_private(region))
    }

    /// Returns true if the line to a peer should be quiet.
    pub(super) fn has_wan_timers(&self, peer: &PeerId) -> bool {
        let state = self.context.state.load();
        state.peers.iter().any(|row| row.id == *peer && row.has_wan_timers)
    }

    /// Returns all instances that run, with the reason if one is no node at this peer.
    pub fn instances(&self) -> Vec<InstanceStatus> {
        let mut instances = list_instances(&self.own.peer, &self.lock_table().leases(sys::now()));
        let view = self.context.view.load();
        for instance in instances.iter_mut().filter(|instance| instance.refusal.is_none()) {
            let is_taken = view
                .node(&instance.id)
                .is_some_and(|(_, node)| node.settings().origin == NodeOrigin::Catalog);
            if let Some(pool) = &instance.pool
                && view.pool(pool).is_none()
            {
                instance.refusal = Some(format!("the catalog has no pool {pool}; add it"));
            } else if is_taken {
                instance.refusal = Some("a node of the catalog has the same id; rename one".to_owned());
            }
        }
        instances
    }

    /// Describes the sources of this peer that fail.
    pub fn problems(&self) -> Vec<Problem> {
        let describe = |(source, (error, since_ms)): (&Source, &(String, u64))| {
            let message = format!("Peer {} cannot get a list from {source}: {error}.", self.own.peer);
            let advice = "The last list stays in use. Check the source that [[discover]] names.";
            Problem {
                name: source.to_string(),
                since_ms: Some(*since_ms),
                ..Problem::new(ProblemCode::DiscoveryFailing, message, advice)
            }
        };
        sys::lock(&self.failures).iter().map(describe).collect()
    }

    /// Returns true if a pool that is not `known` has a working instance in `region`, and also a node elsewhere.
    fn has_more_pools(&self, region: &RegionName, known: &[PoolName]) -> bool {
        let view = self.context.view.load();
        self.instances().iter().any(|instance| {
            let Some((pool, node)) = view.node(&instance.id) else {
                return false;
            };
            let is_in_region = node.settings().region.as_ref() == Some(region);
            if !is_in_region || instance.is_local || known.contains(&pool.settings().name) {
                return false;
            }

            let may_work = node.state.admin == AdminState::Enabled && node.state.verdict != Verdict::Down;
            may_work
                && pool
                    .nodes
                    .iter()
                    .any(|other| other.settings().region.as_ref() != Some(region))
        })
    }

    /// Responds to a request of a peer.
    pub fn handle_request(&self, from: PeerId, request: DiscoveryRequest) -> bool {
        if let DiscoveryRequest::HasMorePools(region, known) = &request {
            return self.has_more_pools(region, known);
        }

        self.change_table(|table| match request {
            // It changes nothing, and has its response above.
            DiscoveryRequest::HasMorePools(..) => false,
            DiscoveryRequest::Report(mut listings) => {
                self.add_peer_address(&from, &mut listings);
                let interval = report_interval(&listings, self.has_wan_timers(&from));
                let sender = from.clone();
                table.receive_report(&from, listings, sys::now());
                table.expect_report_after(&sender, interval);
                true
            }
            DiscoveryRequest::Repeat => {
                table.request_report(from);
                true
            }
            DiscoveryRequest::Deregister(id) => table
                .remove_if(|listing| matches!(&listing.source, Source::Registered(registered) if *registered == id)),
            DiscoveryRequest::Orphans(peer, listings) => {
                let state = self.context.state.load();
                // The services of a program must end with it, but senders of an earlier release pass them on too.
                let is_program = state.peers.iter().any(|row| row.id == peer && row.is_transient);
                if !state.members.contains(&peer) && !is_program {
                    table.adopt(&peer, listings, sys::now());
                }
                true
            }
        })
    }

    /// Adds the address of a peer to the listings of its services.
    fn add_peer_address(&self, peer: &PeerId, listings: &mut [Listing]) {
        let state = self.context.state.load();
        let address = state.peers.iter().find(|row| row.id == *peer).map(|row| row.address);
        for listing in listings.iter_mut().filter(|listing| listing.service().is_some()) {
            listing.peer_address = address;
        }
    }

    /// Replaces the listing of a source. If the source has failed, its last listing stays.
    pub(super) fn publish(&self, source: &Source, listing: Result<Listing, String>) {
        let result = listing.and_then(|listing| self.put(listing).map_err(|error| error.to_string()));
        let mut failures = sys::lock(&self.failures);
        match (failures.remove(source), result) {
            (None, Ok(())) => {}
            (Some(_), Ok(())) => tracing::info!(%source, "A source of nodes works again"),
            (Some((_, since_ms)), Err(error)) => {
                failures.insert(source.clone(), (error, since_ms));
            }
            (None, Err(error)) => {
                tracing::warn!(%source, error, "A source of nodes fails; its last list stays in use");
                failures.insert(source.clone(), (error, sys::wall_now_ms()));
            }
        }
    }

    pub(super) fn put(&self, listing: Listing) -> Result<(), TableFullError> {
        self.change_table(|table| table.put(listing, sys::now()))
    }

    /// Returns the addresses in the current listing of a source.
    #[cfg(feature = "docker")]
    pub(super) fn listed_addresses(&self, source: &Source) -> Vec<evenkeel_core::model::NodeAddress> {
        let instances = list_instances(&self.own.peer, &self.lock_table().leases(sys::now()));
        instances
            .into_iter()
            .filter(|instance| instance.source == *source)
            .filter_map(|instance| instance.address)
            .collect()
    }

    /// Returns true if a node exists, and is not known to be down.
    pub(super) fn passes_checks(&self, id: &NodeId) -> bool {
        self.context
            .view
            .load()
            .node(id)
            .is_some_and(|(_, node)| node.may_work())
    }

    pub(super) fn lock_table(&self) -> MutexGuard<'_, LeaseTable> {
        sys::lock(&self.table)
    }

    pub(super) fn change_table<T>(&self, change: impl FnOnce(&mut LeaseTable) -> T) -> T {
        let mut table = self.lock_table();
        let changes_before = table.changes;
        let result = change(&mut table);

        // Mere renewals, of which a large cluster has dozens in a second, wait for the next tick.
        let has_work = table.changes != changes_before || !table.requesters.is_empty() || !table.revived.is_empty();
        drop(table);
        if has_work {
            // If the queue is full, the part wakes anyway.
            let _ = self.wake.try_send(());
        }
        result
    }

    /// Drops what the sources of other peers have found, so that it does not spread to the next cluster.
    pub fn forget_cluster(&self) {
        self.change_table(LeaseTable::forget_cluster);
    }
}

/// Removes the saved listings that do not outlast a restart: the services of this peer's program, the listings of
/// sources that are no longer in the settings, and the listings of other peers if this peer has no cluster.
fn remove_obsolete_listings(saved: &mut Reports, own: &PeerId, sources: &[SourceSettings], is_in_cluster: bool) {
    if !is_in_cluster {
        saved.retain(|peer, _| peer == own);
    }

    let exists = |source: &Source| {
        matches!(source, Source::Registered(_)) || sources.iter().any(|settings| settings.source(own) == *source)
    };
    let own_listings = saved.entry(own.clone()).or_default();
    own_listings.retain(|listing| exists(&listing.source) && listing.service().is_none());
}
