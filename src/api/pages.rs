//! The lists of the pages and actions that the subjects have in the dashboard.

use axum::Router;
use axum::routing::get;

use super::dashboard::{Action, Dashboard};
use super::{
    cache, catalog, certificates, events, explain, failover, listeners, maintenance, nodes, overview, peers, pools,
    requests, routes, sites, speed_tests, users,
};

/// Returns the pages of the dashboard.
pub(crate) fn pages() -> Router<Dashboard> {
    Router::new()
        .route("/ui/", get(overview::show))
        .route("/ui/requests", get(requests::page::show))
        .route("/ui/sites", get(sites::list_page::show))
        .route("/ui/sites/{site}", get(sites::page::show))
        .route("/ui/site-form", get(sites::form::show).post(sites::form::submit))
        .route("/ui/site-form/remove", get(sites::form::show_removal))
        .route("/ui/users", get(users::page::show).post(users::page::submit))
        .route("/ui/nodes", get(nodes::list_page::show))
        .route("/ui/nodes/{node}", get(nodes::page::show))
        .route("/ui/pools/{pool}", get(pools::page::show_pool))
        .route("/ui/regions/{region}", get(pools::page::show_region))
        .route("/ui/failover", get(failover::page::show))
        .route("/ui/speed", get(speed_tests::matrix_page::show))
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
pub(crate) static ACTIONS: [&[Action]; 7] = [
    &maintenance::actions::ALL,
    &[cache::page::PURGE],
    &nodes::actions::ALL,
    &failover::actions::ALL,
    &certificates::page::ACTIONS,
    &[speed_tests::matrix_page::MEASURE_LINKS],
    &[catalog::page::ROLLBACK],
];
