//! Servers that failed nodes have left, and pools whose nodes have no server to move to. Both follow from the catalog
//! alone, so all peers find the same problems.

use std::collections::{BTreeSet, HashMap};

use evenkeel_cluster::catalog::{Evacuation, ManagedState, ServerUsers};
use evenkeel_core::model::{Catalog, FailoverDriver, Node, NodeAddress, Pool, PoolName, RegionName, Server};

use super::names::{NAMES_MAX, join_names, place};
use super::problem::{HealthStatus, Problem, ProblemCode, Severity};

/// Time for which the move of a failed node is reported although its old server is not in the catalog.
const MOVE_REPORTED_MS: u64 = 20_000;

/// Finds the servers that count as down, and the pools without a spare server. `home` is the region of nodes that have
/// none of their own.
pub fn server_problems(catalog: &Catalog, managed: &ManagedState, home: &RegionName, now_ms: u64) -> Vec<Problem> {
    let search = ServerSearch {
        catalog,
        managed,
        users: ServerUsers::new(catalog),
        home,
        now_ms,
    };

    let mut problems = Vec::new();
    for group in group_evacuations(catalog, managed) {
        problems.extend(search.servers_down(&group));
    }
    for pool in catalog.pools() {
        if let Some(failover) = &pool.failover
            && failover.enabled
        {
            problems.extend(search.missing_spares(pool, &failover.by));
        }
    }
    problems
}

/// The moves that one problem describes, the newest first.
struct EvacuationGroup<'a> {
    region: &'a RegionName,
    /// The pool, if it has receivers of its own. The other pools share a problem, as they may share a server.
    pool: Option<&'a PoolName>,
    moves: Vec<&'a Evacuation>,
}

fn group_evacuations<'a>(catalog: &Catalog, managed: &'a ManagedState) -> Vec<EvacuationGroup<'a>> {
    let mut groups: Vec<EvacuationGroup<'a>> = Vec::new();
    for moved in managed.evacuations.iter().rev() {
        let has_own_alerts = catalog.pool(&moved.pool).is_some_and(|pool| pool.alerts.is_some());
        let pool = has_own_alerts.then_some(&moved.pool);
        let region = &moved.region;
        match groups
            .iter_mut()
            .find(|group| group.region == region && group.pool == pool)
        {
            Some(group) => group.moves.push(moved),
            None => groups.push(EvacuationGroup {
                region,
                pool,
                moves: vec![moved],
            }),
        }
    }
    groups
}

/// The facts in which problems of servers are searched.
struct ServerSearch<'a> {
    catalog: &'a Catalog,
    managed: &'a ManagedState,
    users: ServerUsers<'a>,
    home: &'a RegionName,
    now_ms: u64,
}

impl ServerSearch<'_> {
    /// Describes moves of failed nodes, and the servers that they have left.
    fn servers_down(&self, group: &EvacuationGroup<'_>) -> Option<Problem> {
        let mut moves = Vec::new();
        let mut servers = BTreeSet::new();
        for &moved in &group.moves {
            if let Some(server) = moved.from.as_ref().and_then(|id| self.catalog.server(id)) {
                servers.insert(server.id.to_string());
                moves.push(moved);
            } else if self.now_ms < moved.at_ms.saturating_add(MOVE_REPORTED_MS) {
                moves.push(moved);
            }
        }
        let since_ms = moves.last()?.at_ms;

        let mut sentences: Vec<String> = moves.iter().copied().take(NAMES_MAX).map(describe_move).collect();
        if moves.len() > NAMES_MAX {
            sentences.push(format!("There were {} such moves.", moves.len()));
        }
        let names = join_names(&servers, servers.len());
        match servers.len() {
            0 => {}
            1 => sentences.push(format!("Server {names} counts as down until it passes a probe.")),
            _ => sentences.push(format!("Servers {names} count as down until they pass a probe.")),
        }

        let advice = if servers.is_empty() {
            "The old server is not in the catalog, so this problem ends by itself."
        } else {
            "Repair the server: the leader probes it regularly, and then ends this problem. If the server is gone for \
            good, remove its [[server]] from the catalog, and write the new server and address for its nodes."
        };
        Some(Problem {
            pool: group.pool.cloned(),
            region: Some(group.region.clone()),
            of: servers.into_iter().collect(),
            since_ms: Some(since_ms),
            ..Problem::new(ProblemCode::ServerDown, sentences.join(" "), advice)
        })
    }

    /// Returns a problem for each region in which a node of the pool has no server to move to.
    fn missing_spares(&self, pool: &Pool, by: &FailoverDriver) -> Vec<Problem> {
        let managed = self.managed;
        let by_address: HashMap<&NodeAddress, &Node> = pool.nodes.iter().map(|node| (&node.address, node)).collect();
        let node_at = |address: &NodeAddress| by_address.get(address).copied();

        let mut problems: Vec<Problem> = Vec::new();
        // The spare of one node usually suits the others, so few nodes need a search of all servers.
        let mut known_spares: Vec<&Server> = Vec::new();
        for node in &pool.nodes {
            let region = node.target_region().unwrap_or(self.home);
            let is_allowed = |server: &Server| {
                managed
                    .server_obstacle(server, &pool.name, region, self.now_ms)
                    .is_none()
                    && managed
                        .move_obstacle(server, node, &pool.name, by, &self.users, &node_at)
                        .is_none()
            };
            let is_reported = problems.iter().any(|problem| problem.region.as_ref() == Some(region));
            if is_reported || known_spares.iter().any(|server| is_allowed(server)) {
                continue;
            }

            let allowed = self.catalog.servers().iter().filter(|server| is_allowed(server));
            match allowed
                .clone()
                .find(|server| managed.server_down_since_ms(&server.id).is_none())
            {
                Some(spare) => known_spares.push(spare),
                None => {
                    let down = allowed.map(|server| server.id.to_string()).collect();
                    problems.push(self.no_spare(pool, region, node, down));
                }
            }
        }
        problems
    }

    /// Describes that a node cannot be moved. `down` has the servers that would be its spares if they worked.
    fn no_spare(&self, pool: &Pool, region: &RegionName, node: &Node, down: Vec<String>) -> Problem {
        let is_used_up = !down.is_empty() || self.has_evacuated_node(pool, region);
        let (severity, health, state) = if is_used_up {
            (
                Severity::Warning,
                Some(HealthStatus::Degraded),
                "No spare server is left",
            )
        } else {
            (Severity::Notice, None, "There is no spare server")
        };

        let place = place(&pool.name, Some(region));
        let message = format!("{state} for {place}: if node {} fails, it cannot be moved.", node.id);
        let advice = if down.is_empty() {
            format!("Add a [[server]] in region {region}, or take one off the blacklist.")
        } else {
            format!(
                "Repair {}, or add a [[server]] in region {region}.",
                join_names(&down, down.len())
            )
        };
        Problem {
            severity,
            health,
            region: Some(region.clone()),
            of: down,
            ..Problem::new(ProblemCode::NoSpareServer, message, advice).in_pool(&pool.name)
        }
    }

    /// Returns true if a node of the pool in the region is on its current server because it failed on another one.
    fn has_evacuated_node(&self, pool: &Pool, region: &RegionName) -> bool {
        self.managed.attempts.iter().any(|attempt| {
            let plan = &attempt.plan;
            if plan.pool != pool.name || plan.region != *region || !plan.is_evacuation() {
                return false;
            }
            let moved = self.managed.nodes.get(&plan.node).and_then(|node| node.moved.as_ref());
            moved.is_some_and(|moved| moved.plan_id == attempt.id && moved.server == plan.to)
        })
    }
}

fn describe_move(moved: &Evacuation) -> String {
    let Evacuation { node, pool, to, .. } = moved;
    match &moved.from {
        Some(from) => format!("Node {node} of pool {pool} failed on server {from}, and was moved to {to}."),
        None => format!("Node {node} of pool {pool} failed, and was moved to server {to}."),
    }
}
