//! The lists of what all subjects have: operations, pages and actions. `metrics/` lists their metrics, and
//! `cli/commands.rs` their commands.

use axum::Router;
use axum::routing::get;

use super::access::gate::RequiredAccess;
use super::dashboard::{Action, Dashboard};
use super::operation::Endpoint;
use super::{
    addresses, alerts, bans, catalog, certificates, compat, dns, election, events, explain, failover, health, history,
    instances, listeners, membership, metrics, nodes, openapi, overview, peers, pools, problems, reports, restart,
    routes, speed_tests, users,
};

/// Returns all operations of the API.
pub(crate) fn endpoints() -> Vec<Endpoint> {
    let subjects = [
        openapi::endpoints,
        health::endpoints,
        metrics::endpoints,
        peers::endpoints,
        restart::endpoints,
        election::endpoints,
        membership::endpoints,
        catalog::endpoints,
        pools::endpoints,
        nodes::endpoints,
        instances::endpoints,
        failover::endpoints,
        explain::endpoints,
        dns::endpoints,
        addresses::endpoints,
        bans::endpoints,
        users::endpoints,
        certificates::endpoints,
        problems::endpoints,
        alerts::endpoints,
        speed_tests::endpoints,
        events::endpoints,
        history::endpoints,
        reports::endpoints,
        compat::endpoints,
    ];
    subjects.into_iter().flat_map(|endpoints| endpoints()).collect()
}

/// Returns the operations that exist at the address of the API.
pub(crate) fn public_endpoints() -> impl Iterator<Item = Endpoint> {
    endpoints().into_iter().filter(|endpoint| endpoint.route.access != RequiredAccess::CommandSocket)
}

/// Returns the pages of the dashboard.
pub(crate) fn pages() -> Router<Dashboard> {
    Router::new()
        .route("/ui/", get(overview::show))
        .route("/ui/nodes", get(nodes::list_page::show))
        .route("/ui/nodes/{node}", get(nodes::page::show))
        .route("/ui/pools/{pool}", get(pools::page::show_pool))
        .route("/ui/regions/{region}", get(pools::page::show_region))
        .route("/ui/routes", get(routes::show))
        .route("/ui/listeners", get(listeners::page::show))
        .route("/ui/certificates", get(certificates::page::show))
        .route("/ui/peers", get(peers::page::show))
        .route("/ui/events", get(events::page::show))
        .route("/ui/changes", get(catalog::page::show))
        .route("/ui/changes/{revision}", get(catalog::page::show_revision))
        .route("/ui/explain", get(explain::page::show))
}

/// The actions that users can start in the dashboard.
pub(crate) static ACTIONS: [&[Action]; 4] =
    [&nodes::actions::ALL, &failover::actions::ALL, &certificates::page::ACTIONS, &[catalog::page::ROLLBACK]];
