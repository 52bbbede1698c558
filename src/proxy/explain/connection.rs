//! Explains connections that are not HTTP.

use std::net::IpAddr;
use std::sync::Arc;

use super::{ExplainContext, ExplainedAction, ExplainedTraffic, Explanation, explain_forward};
use crate::listen::OpenListener;
use crate::request_limits;
use crate::sys::{self, Rng};
use crate::tcp::pick_inputs::TcpPickInputs;
use crate::tcp::routing::{client_region, match_routes};
use crate::upstream_target::RouteAction;
use crate::view::View;

/// Explains how a listener would handle a connection that is not HTTP.
pub(super) fn explain_connection(
    (listener, is_decrypted): (&OpenListener, bool),
    view: Arc<View>,
    ExplainContext { geo, limiter, .. }: &ExplainContext,
    (client, server_name): (IpAddr, Option<&[u8]>),
    rng: &mut Rng,
) -> Explanation {
    let role = listener.settings().role();
    let client_region = client_region(&view, geo, client);
    // An explained connection has no MQTT client id.
    let inputs = TcpPickInputs { client, client_id: None, role };
    let decision = match_routes(&view, (listener, is_decrypted), (client, server_name), geo, rng);
    let end = decision.end.as_ref().and_then(|entry| entry.route.then.end.as_ref());
    let ended = match RouteAction::from_route_end(end, &listener.settings().pool, &view) {
        Some(RouteAction::Forward(target)) => explain_forward(
            &view,
            &target,
            inputs.pick_context(&target.pool, &view),
            client_region.as_ref(),
            ExplainedTraffic::Connection(role),
            rng,
        ),
        Some(RouteAction::Redirect(_) | RouteAction::Answer(_) | RouteAction::Files(_) | RouteAction::Refuse(_))
        | None => ExplainedAction::Reset,
    };
    let routes = decision.before.iter().chain(&decision.end).map(Arc::clone).collect();
    let limits = request_limits::limit_statuses(limiter, &decision, client, |_| None, sys::now());
    let client_region = client_region.unwrap_or_else(|| view.regions().own().clone());
    Explanation { listener: listener.settings().name.clone(), client, client_region, routes, limits, end: ended, view }
}
