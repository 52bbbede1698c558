//! Explains HTTP requests.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use evenkeel_core::model::bounds::REPLAY_BYTES_MAX;
use evenkeel_core::model::{FieldName, Pool};
use evenkeel_core::route::render;
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::view::{PickContext, View};

use super::{
    ExplainContext, ExplainedAction, ExplainedTraffic, Explanation, FileRequest, NoRetryReason, explain_forward,
};
use crate::http::h1::head;
use crate::http::message::{Length, RequestHead};
use crate::http::origin::RequestOrigin;
use crate::http::rate_limit::single_value;
use crate::http::retry::{AttemptError, RetryTarget};
use crate::http::routing::RoutingResult;
use crate::http::status_reply::StatusReply;
use crate::http::{health_endpoint, static_files};
use crate::listen::OpenListener;
use crate::settings::HttpSettings;
use crate::upstream_target::RouteAction;
use crate::{request_limits, sticky};

/// Explains how a listener would handle the request with this head.
pub(super) fn explain_request(
    (listener, settings): (&OpenListener, &HttpSettings),
    view: Arc<View>,
    ExplainContext {
        cookie_keys,
        geo,
        limiter,
        maintenance,
    }: &ExplainContext,
    head: &[u8],
    sender: IpAddr,
    rng: &mut Rng,
) -> Explanation {
    let mut request = RequestHead::default();
    let proxies = &listener.settings().trusted_proxies;
    let origin = RequestOrigin::new(SocketAddr::new(sender, 0), listener.settings().tls.is_some(), proxies);
    let refused = head::parse_request(head, listener.settings().tls.is_some(), &mut request).err();
    let routed = RoutingResult::match_routes(&view, listener, (settings, origin, geo), (&request, None), rng);
    let client = routed.client;
    let client_region = routed.region(&view, (settings, origin, geo), &request).cloned();
    let (end, routes, limits) = match refused {
        Some(refusal) => (
            ExplainedAction::Malformed(refusal.status, refusal.reason),
            Vec::new(),
            Vec::new(),
        ),
        // `Max-Forwards: 0` addresses the peer itself and not a node.
        None if request.max_forwards == Some(0) => (
            ExplainedAction::Answer(StatusReply::OPTIONS.status),
            Vec::new(),
            Vec::new(),
        ),
        // The health endpoint reports the health of this peer. The health of the pool is explained below.
        None if health_endpoint::is_health_request(settings, &request) => {
            (ExplainedAction::Health, Vec::new(), Vec::new())
        }
        None => {
            let routes = routed
                .decision
                .before
                .iter()
                .chain(&routed.decision.end)
                .map(Arc::clone)
                .collect();
            let end = routed
                .decision
                .end
                .as_ref()
                .and_then(|entry| entry.route.then.end.as_ref());
            let closed = maintenance.time_left_ms((&request.authority, client), &routed.decision, sys::wall_now_ms);
            let ended = match RouteAction::from_route_end(end, &listener.settings().pool, &view) {
                _ if closed.is_some() => ExplainedAction::Maintenance,
                _ if routed.decision.dashboard().is_some() => ExplainedAction::Dashboard,
                Some(RouteAction::Forward(upstream)) if upstream.is_passthrough => {
                    ExplainedAction::Refuse(StatusReply::MISDIRECTED.status)
                }
                _ if routed.is_ambiguous => {
                    ExplainedAction::Malformed(StatusReply::AMBIGUOUS.status, StatusReply::AMBIGUOUS.reason)
                }
                Some(RouteAction::Forward(upstream)) => {
                    let ask = view
                        .pool(&upstream.pool)
                        .map_or(PickContext::of(client, sys::now()), |pool| {
                            let (keys, now_s) = (cookie_keys.load(), sys::wall_now_ms() / 1_000);
                            let (stick, _) = sticky::session_affinity(
                                &request,
                                client,
                                (pool, upstream.regions),
                                &view,
                                &keys,
                                now_s,
                            );
                            PickContext {
                                hash: sticky::strategy_hash(&request, &pool.pool),
                                stick,
                                ..PickContext::of(client, sys::now())
                            }
                        });
                    let target = String::from_utf8_lossy(routed.target_for_node(&request)).into_owned();
                    let no_retry = view
                        .pool(&upstream.pool)
                        .and_then(|pool| find_no_retry_reason(&request, &pool.pool));
                    explain_forward(
                        &view,
                        &upstream,
                        ask,
                        client_region.as_ref(),
                        ExplainedTraffic::Request(target, no_retry),
                        rng,
                    )
                }
                Some(RouteAction::Redirect(redirect)) if !redirect.can_build_location(&request.authority) => {
                    ExplainedAction::Refuse(StatusReply::NO_HOST.status)
                }
                Some(RouteAction::Redirect(redirect)) => {
                    let mut to = Vec::new();
                    if let Some(entry) = &routed.decision.end {
                        render(
                            &redirect.to,
                            &routed.facts(listener, &request),
                            &entry.route.name,
                            &mut to,
                        );
                    }
                    ExplainedAction::Redirect(redirect.status, String::from_utf8_lossy(&to).into_owned())
                }
                Some(RouteAction::Answer(response)) => ExplainedAction::Answer(response.status),
                // Only the file system can tell which file it is.
                Some(RouteAction::Files(files)) if static_files::supports_method(&request.method) => {
                    let folder = settings.folders.iter().find(|folder| folder.name == files.folder);
                    let protections = routed.fallback_protections.iter();
                    ExplainedAction::File(FileRequest {
                        files: files.clone(),
                        root: folder.map(|folder| folder.root.clone()),
                        target: routed.target_for_node(&request).to_vec(),
                        fallback_protections: protections
                            .map(|protection| protection.entry.route.name.clone())
                            .collect(),
                    })
                }
                Some(RouteAction::Files(_)) => ExplainedAction::Answer(405),
                Some(RouteAction::Refuse(status)) => ExplainedAction::Refuse(status),
                Some(RouteAction::Direct(_)) => ExplainedAction::Refuse(403),
                None => ExplainedAction::Refuse(503),
            };
            let field = |name: &FieldName| single_value(&request.fields, name);
            (
                ended,
                routes,
                request_limits::limit_statuses(limiter, &routed.decision, client, field, sys::now()),
            )
        }
    };
    let client_region = client_region.unwrap_or_else(|| view.regions().own().clone());
    Explanation {
        listener: listener.settings().name.clone(),
        client,
        client_region,
        routes,
        limits,
        end,
        view,
    }
}

/// Returns the reason why this request never leaves a node of the pool that does not respond. `None`: it is sent to
/// another node if one is available.
fn find_no_retry_reason(request: &RequestHead, pool: &Pool) -> Option<NoRetryReason> {
    let is_permitted =
        |is_replayable| AttemptError::Timeout.permitted_retry(&request.method, is_replayable) == RetryTarget::OtherNode;
    // Only the real request shows whether a body without `Content-Length` is too long.
    let is_too_long = matches!(request.length, Length::Counted(length) if length > REPLAY_BYTES_MAX as u64);
    if !pool.avoid_silent_nodes {
        Some(NoRetryReason::Disabled)
    } else if pool.retries == 0 {
        Some(NoRetryReason::NoRetries)
    } else if request.expects_continue && !request.may_buffer_body(pool) {
        // The client sends its body only after 100 (Continue), so a node that does not respond has nothing of it.
        None
    } else if !is_permitted(true) {
        Some(NoRetryReason::Method)
    } else if !is_permitted(!is_too_long) {
        Some(NoRetryReason::Body)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::message::Method;

    #[test]
    fn a_request_leaves_a_silent_node_if_its_method_body_and_pool_permit_it() {
        use NoRetryReason::{Body, Disabled, NoRetries};
        let pool = |avoid_silent_nodes, retries| {
            let pool = Pool::new("web".parse().unwrap());
            Pool {
                avoid_silent_nodes,
                retries,
                ..pool
            }
        };
        let usual = pool(true, 2);
        let (short, long) = (Length::Counted(65_536), Length::Counted(65_537));
        for (method, length, expects_continue, pool, expected) in [
            (Method::Get, Length::None, false, &usual, None),
            (Method::Put, short, false, &usual, None),
            (Method::Put, Length::Chunked, false, &usual, None),
            (Method::Put, long, false, &usual, Some(Body)),
            (Method::Put, long, true, &usual, Some(Body)),
            (Method::Post, Length::None, false, &usual, Some(NoRetryReason::Method)),
            (Method::Post, short, true, &usual, Some(NoRetryReason::Method)),
            (Method::Post, Length::Counted(usual.buffer + 1), true, &usual, None),
            (Method::Post, Length::Chunked, true, &usual, Some(NoRetryReason::Method)),
            (Method::Get, Length::None, false, &pool(false, 2), Some(Disabled)),
            (Method::Get, Length::None, false, &pool(true, 0), Some(NoRetries)),
        ] {
            let description = format!("{method:?} {length:?} {expects_continue}");
            let request = RequestHead {
                method,
                length,
                expects_continue,
                ..RequestHead::default()
            };
            assert_eq!(find_no_retry_reason(&request, pool), expected, "{description}");
        }
    }
}
