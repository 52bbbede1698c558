//! Explains connections that are not HTTP.

use std::net::IpAddr;
use std::sync::Arc;

use evenkeel_core::route::Destination;
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::view::View;

use super::{ExplainContext, ExplainRequest, ExplainedAction, ExplainedTraffic, Explanation, explain_forward};
use crate::forward_proxy::parse_destination;
use crate::http::h1::head::parse_request;
use crate::http::message::RequestHead;
use crate::listen::OpenListener;
use crate::request_limits;
use crate::tcp::pick_inputs::TcpPickInputs;
use crate::tcp::routing::{client_region, match_proxy_routes, match_routes};
use crate::upstream_target::RouteAction;

/// Explains how a listener would handle a connection that is not HTTP.
pub(super) fn explain_connection(
    (listener, is_decrypted): (&OpenListener, bool),
    view: Arc<View>,
    ExplainContext { geo, limiter, .. }: &ExplainContext,
    ((client, server_name), destination): ((IpAddr, Option<&[u8]>), Option<&Destination>),
    rng: &mut Rng,
) -> Explanation {
    let role = listener.settings().role();
    let client_region = client_region(&view, geo, client);
    // An explained connection has no MQTT client id.
    let inputs = TcpPickInputs { client, client_id: None, role };
    let decision = match destination {
        Some(destination) => match_proxy_routes(&view, listener, (client, destination), geo, rng),
        None => match_routes(&view, (listener, is_decrypted), (client, server_name), geo, rng),
    };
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
        Some(RouteAction::Direct(_)) if destination.is_some() => ExplainedAction::Direct,
        Some(RouteAction::Refuse(status)) if destination.is_some() => ExplainedAction::Refuse(status),
        _ => ExplainedAction::Reset,
    };
    let routes = decision.before.iter().chain(&decision.end).map(Arc::clone).collect();
    let limits = request_limits::limit_statuses(limiter, &decision, client, |_| None, sys::now());
    let client_region = client_region.unwrap_or_else(|| view.regions().own().clone());
    Explanation { listener: listener.settings().name.clone(), client, client_region, routes, limits, end: ended, view }
}

/// Returns the destination that a client of a proxy listener has for the URL in a question.
pub(super) fn find_destination(question: &ExplainRequest) -> Option<Destination> {
    let mut request = RequestHead::default();
    parse_request(question.head.as_ref()?, false, &mut request).ok()?;
    let url = format!("{}://{}", question.scheme?.as_str(), String::from_utf8_lossy(&request.authority));
    Some(Destination { address: parse_destination(&url)?, exit_region: None })
}
