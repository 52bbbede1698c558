//! Reports role changes of PostgreSQL servers as events: a new primary, or several servers that claim to be primary.
//! Also passes on their timelines, which the peer saves for its next start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::saved::SavedFile;
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::model::{Event, EventKind, KnownTimelines, NodeId, PoolName};
use evenkeel_core::sys;
use evenkeel_core::view::{PoolView, View};
use tokio::sync::watch;

/// The file with the last timelines of PostgreSQL servers.
pub const TIMELINES: SavedFile = SavedFile {
    name: "timelines.json",
    bytes_max: 16 * 1024 * 1024,
    // A promotion must be on disk at once, and is rare.
    pause: Duration::ZERO,
    if_lost: "If the PostgreSQL primary is down when this peer starts, a former primary may get writes.",
};

/// The last reported primary of each PostgreSQL pool, and the last reported servers that all claimed to be primary.
#[derive(Debug, Default)]
struct ReportedRoles {
    primaries: BTreeMap<PoolName, NodeId>,
    rivals: BTreeMap<PoolName, Vec<NodeId>>,
}

impl ReportedRoles {
    /// Remembers the roles of the PostgreSQL servers in this view, and returns the changes since the last call, each
    /// with an event ID that is the same at every peer. The first known primary of a pool is not a change.
    fn find_role_changes(&mut self, view: &View) -> Vec<(String, EventKind)> {
        let mut changes = Vec::new();
        self.primaries.retain(|pool, _| view.pool(pool).is_some());
        self.rivals.retain(|pool, _| view.pool(pool).is_some());

        for pool_view in view.pools() {
            if let Some(change) = self.record_primary(pool_view) {
                changes.push(change);
            }
            if let Some(change) = self.record_rivals(pool_view) {
                changes.push(change);
            }
        }
        changes
    }

    /// Remembers the primary of a pool. Returns an event with its ID if the pool had another primary before.
    fn record_primary(&mut self, pool_view: &PoolView) -> Option<(String, EventKind)> {
        let pool = &pool_view.settings().name;
        let primary = pool_view.primary()?;
        let node = &primary.settings().id;
        let previous_primary = self.primaries.insert(pool.clone(), node.clone())?;
        if previous_primary == *node {
            return None;
        }

        let timeline = pool_view.timeline().unwrap_or_default();
        let event = EventKind::PrimaryChanged {
            pool: pool.clone(),
            node: node.clone(),
            timeline,
            before: previous_primary,
        };
        Some((format!("primary-{pool}-{timeline}-{node}"), event))
    }

    /// Remembers the servers of a pool that all claim to be the primary. Returns an event with its ID if there are such
    /// rivals, and they differ from those of the last call.
    fn record_rivals(&mut self, pool_view: &PoolView) -> Option<(String, EventKind)> {
        let pool = &pool_view.settings().name;
        let rivals: Vec<NodeId> = pool_view
            .rival_primaries()
            .iter()
            .map(|node| node.settings().id.clone())
            .collect();
        if rivals.is_empty() {
            self.rivals.remove(pool);
            return None;
        }
        if self.rivals.get(pool) == Some(&rivals) {
            return None;
        }
        self.rivals.insert(pool.clone(), rivals.clone());

        let timeline = pool_view.timeline().unwrap_or_default();
        let names: Vec<&str> = rivals.iter().map(NodeId::as_str).collect();
        let id = format!("rivals-{pool}-{timeline}-{}", names.join("-"));
        let event = EventKind::PrimariesRival {
            pool: pool.clone(),
            nodes: rivals,
            timeline,
        };
        Some((id, event))
    }
}

/// Returns the child that reports role changes of PostgreSQL servers, and sends their timelines to `timelines`.
pub fn role_changes_child(context: &PeerContext, timelines: watch::Sender<Arc<KnownTimelines>>) -> ChildSpec {
    ChildSpec::task(
        "database-roles",
        (context.clone(), timelines),
        |(PeerContext { own, view, events, .. }, timelines)| async move {
            let mut roles = view.roles();
            let mut reported = ReportedRoles::default();
            loop {
                roles.borrow_and_update();
                let known = view.load().known_timelines();
                if known != **timelines.borrow() {
                    timelines.send_replace(Arc::new(known));
                }

                for (id, happened) in reported.find_role_changes(&view.load()) {
                    events.push(Event {
                        id,
                        at_ms: sys::wall_now_ms(),
                        peer: own.id.clone(),
                        happened,
                    });
                }
                next_change(&mut roles).await;
            }
        },
    )
}
