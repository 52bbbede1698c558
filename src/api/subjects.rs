//! The list of the operations of all subjects. `pages.rs` lists their pages and actions, `metrics/` their metrics, and
//! `cli/commands.rs` their commands.

use super::access::gate::RequiredAccess;
use super::operation::Endpoint;
use super::{
    addresses, alerts, backup, bans, cache, catalog, certificates, compat, dns, election, events, explain, failover,
    health, history, instances, maintenance, membership, metrics, nodes, openapi, peers, pools, problems, reload,
    reports, requests, restart, retirement, settings, sites, speed_tests, tokens, users,
};

/// Returns all operations of the API.
pub(crate) fn endpoints() -> Vec<Endpoint> {
    let subjects = [
        openapi::endpoints,
        health::endpoints,
        metrics::endpoints,
        peers::endpoints,
        settings::endpoints,
        reload::endpoints,
        restart::endpoints,
        election::endpoints,
        membership::endpoints,
        retirement::endpoints,
        catalog::endpoints,
        backup::endpoints,
        sites::endpoints,
        maintenance::endpoints,
        cache::endpoints,
        pools::endpoints,
        nodes::endpoints,
        instances::endpoints,
        failover::endpoints,
        explain::endpoints,
        requests::endpoints,
        dns::endpoints,
        addresses::endpoints,
        bans::endpoints,
        users::endpoints,
        tokens::endpoints,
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
    endpoints()
        .into_iter()
        .filter(|endpoint| endpoint.route.access != RequiredAccess::CommandSocket)
}
