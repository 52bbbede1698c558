//! Operations for the peers of the cluster, and for the electors.

use crate::api::access::UserRole::Admin;
use crate::api::operation::parameters::{FORCE, FORGET};
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation};
use crate::api::peers::{self, cluster};
use crate::api::{election as electors, restart};

/// Returns the operations for the cluster and its peers.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation("/api/v1/cluster", "Get an overview of the cluster", cluster::get)
            .with_response::<cluster::ClusterResponse>(),
        get_operation("/api/v1/peers", "List peers, including refused ones", peers::list)
            .with_list_response::<peers::PeerResponse>(),
        get_operation("/api/v1/peers/{id}", "Get a peer", peers::get).with_response::<peers::PeerResponse>(),
        get_operation("/api/v1/restart", "Get the state of the peer's process", restart::status)
            .with_response::<restart::RestartStatus>(),
        post_operation("/api/v1/restart", Admin, "Restart the peer without downtime", restart::restart)
            .with_query([FORCE])
            .with_response::<restart::RestartResponse>()
            .with_statuses(&[202]),
        get_operation("/api/v1/leader", "Get the leader and the electors, or why there is no leader", electors::leader)
            .with_response::<electors::LeaderResponse>(),
        get_operation("/api/v1/electors", "List the electors, the peers that elect the leader", electors::list),
        post_operation("/api/v1/electors", Admin, "Add an elector", electors::add)
            .with_body::<electors::ElectorRequest>()
            .with_statuses(&[201]),
        delete_operation("/api/v1/electors/{id}", Admin, "Remove an elector", electors::remove).with_query([FORGET]),
    ]
}
