//! The health endpoint of a listener (`health_path`), for load balancers and DNS services that distribute traffic to
//! several peers.

use evenkeel_core::model::FixedResponse;
use evenkeel_core::route::path;

use super::message::{Method, RequestHead};
use crate::listen::OpenListener;
use crate::settings::HttpSettings;
use crate::worker::Worker;

/// Returns true if the request is for the health endpoint.
pub(crate) fn is_health_request(settings: &HttpSettings, request: &RequestHead) -> bool {
    settings.health_path.as_deref().is_some_and(|health_path| {
        matches!(request.method, Method::Get | Method::Head)
            && path::without_query(&request.target) == health_path.as_bytes()
    })
}

/// Returns the response of the health endpoint of a listener.
pub(super) fn health_response(worker: &Worker, listener: &OpenListener) -> FixedResponse {
    let (pool_name, node_count, usable_count) = worker.with_view(|view| {
        let pool_name = listener.current_pool_name(view);
        let nodes = view.pool(pool_name).map_or(&[][..], |pool| &pool.nodes);
        let usable_nodes = nodes.iter().filter(|node| node.is_usable() && !node.live.is_suspect());
        (pool_name, nodes.len(), usable_nodes.count())
    });

    let has_pool = !pool_name.is_none();
    // A sleeping pool counts as healthy. Otherwise a balancer in front would never send the request that wakes it.
    let is_asleep = || worker.with_view(|view| view.pool(pool_name).is_some_and(|pool| pool.settings().is_asleep()));
    let status = if worker.is_going_out_of_service() {
        "draining"
    } else if usable_count == 0 && has_pool && !is_asleep() {
        "no_node"
    } else {
        "ok"
    };

    // The values are names and numbers, so nothing has to be escaped.
    let body = format!(
        "{{\"status\":\"{status}\",\"pool\":\"{pool_name}\",\"nodes\":{node_count},\"usable\":{usable_count}}}\n"
    );
    FixedResponse {
        status: if status == "ok" { 200 } else { 503 },
        body: body.into(),
        content_type: "application/json".into(),
    }
}
