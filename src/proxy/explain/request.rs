//! Explains HTTP requests.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use evenkeel_core::model::bounds::REPLAY_BYTES_MAX;
use evenkeel_core::model::{FieldName, Pool, Redirect, RegionName, StaticFiles};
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
use crate::http::routing::{RoutingContext, RoutingResult};
use crate::http::status_reply::StatusReply;
use crate::http::{health_endpoint, site_api, static_files};
use crate::listen::OpenListener;
use crate::settings::HttpSettings;
use crate::upstream_target::{RouteAction, UpstreamTarget};
use crate::{request_limits, sticky};

/// Explains how a listener would handle the request with this head.
pub(super) fn explain_request(
    listener: &OpenListener,
    settings: &HttpSettings,
    view: Arc<View>,
    context: &ExplainContext,
    head: &[u8],
    sender: IpAddr,
    rng: &mut Rng,
) -> Explanation {
    let over_tls = listener.settings().tls.is_some();
    let proxies = &listener.settings().trusted_proxies;
    let origin = RequestOrigin::new(SocketAddr::new(sender, 0), over_tls, proxies);
    let mut request = RequestHead::default();
    let parsed = head::parse_request(head, over_tls, &mut request);

    let routing = RoutingContext {
        view: &view,
        settings,
        origin,
        geo: &context.geo,
    };
    let mut routed = RoutingResult::match_routes(routing, listener, &request, None, rng);
    routed.values.port = listener.settings().address.port();
    let client = routed.client;
    let client_region = routed.region(routing, &request).cloned();

    let mut routes = Vec::new();
    let mut limits = Vec::new();
    let end = if let Err(refusal) = parsed {
        ExplainedAction::Malformed(refusal.status, refusal.reason)
    } else if request.max_forwards == Some(0) {
        // `Max-Forwards: 0` addresses the peer itself and not a node.
        ExplainedAction::Answer(StatusReply::OPTIONS.status)
    } else if health_endpoint::is_health_request(settings, &request) {
        // The health endpoint reports the health of this peer. The health of the pool is explained below.
        ExplainedAction::Health
    } else if routed.lacks_client_certificate(listener, &request, &context.shared_tls) {
        // The refusal comes before the limits of the routes.
        routes = routed.decision.entries().map(Arc::clone).collect();
        let refusal = StatusReply::NO_CLIENT_CERTIFICATE;
        ExplainedAction::Protected(refusal.status, refusal.reason)
    } else {
        let decision = &routed.decision;
        let field = |name: &FieldName| single_value(&request.fields, name);
        routes = decision.before.iter().chain(&decision.end).map(Arc::clone).collect();
        limits = request_limits::limit_statuses(&context.limiter, decision, client, field, sys::now());

        let routed_request = RoutedRequest {
            listener,
            settings,
            view: &view,
            context,
            request: &request,
            routed: &routed,
            client_region: client_region.as_ref(),
        };
        routed_request.explain_action(rng)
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

/// A valid request whose routes are known.
struct RoutedRequest<'a> {
    listener: &'a OpenListener,
    settings: &'a HttpSettings,
    view: &'a View,
    context: &'a ExplainContext,
    request: &'a RequestHead,
    routed: &'a RoutingResult,
    client_region: Option<&'a RegionName>,
}

impl RoutedRequest<'_> {
    fn explain_action(&self, rng: &mut Rng) -> ExplainedAction {
        let Self { request, routed, .. } = *self;
        let decision = &routed.decision;

        let maintenance = &self.context.maintenance;
        let time_left = maintenance.time_left_ms(&request.authority, routed.client, decision, sys::wall_now_ms);
        if time_left.is_some() {
            return ExplainedAction::Maintenance;
        }
        if decision.dashboard().is_some() && !routed.is_ambiguous {
            if site_api::is_for_api(decision, request) {
                return ExplainedAction::Api;
            }
            return ExplainedAction::Dashboard;
        }

        let end = decision.end.as_ref().and_then(|entry| entry.route.then.end.as_ref());
        match RouteAction::from_route_end(end, &self.listener.settings().pool, self.view) {
            Some(RouteAction::Forward(upstream)) if upstream.is_passthrough => {
                ExplainedAction::Refuse(StatusReply::MISDIRECTED.status)
            }
            _ if routed.is_ambiguous => {
                ExplainedAction::Malformed(StatusReply::AMBIGUOUS.status, StatusReply::AMBIGUOUS.reason)
            }
            Some(RouteAction::Forward(upstream)) => self.explain_upstream(&upstream, rng),
            Some(RouteAction::Redirect(redirect)) => self.explain_redirect(redirect),
            Some(RouteAction::Answer(response)) => ExplainedAction::Answer(response.status),
            Some(RouteAction::Files(files)) => self.explain_files(files, rng),
            Some(RouteAction::Refuse(status)) => ExplainedAction::Refuse(status),
            Some(RouteAction::Direct(_)) => ExplainedAction::Refuse(403),
            None => ExplainedAction::Refuse(503),
        }
    }

    fn explain_upstream(&self, upstream: &UpstreamTarget<'_>, rng: &mut Rng) -> ExplainedAction {
        let Self {
            view, request, routed, ..
        } = *self;

        if request.announces_body_over(routed.max_body_at(view, &upstream.pool)) {
            return ExplainedAction::Malformed(StatusReply::BODY_TOO_LARGE.status, "the body is larger than max_body");
        }

        let mut ask = PickContext::of(routed.client, sys::now());
        let mut no_retry = None;
        if let Some(pool) = view.pool(&upstream.pool) {
            let keys = self.context.cookie_keys.load();
            let now_s = sys::wall_now_ms() / 1_000;
            let (affinity, _) =
                sticky::session_affinity(request, routed.client, pool, upstream.regions, view, &keys, now_s);
            ask.stick = affinity;
            ask.hash = sticky::strategy_hash(request, pool.settings());
            no_retry = find_no_retry_reason(request, pool.settings());
        }

        let target = String::from_utf8_lossy(routed.target_for_node(request)).into_owned();
        let traffic = ExplainedTraffic::Request(target, no_retry);
        explain_forward(view, upstream, ask, self.client_region, traffic, rng)
    }

    fn explain_redirect(&self, redirect: &Redirect) -> ExplainedAction {
        match self.routed.final_redirect_url(redirect, self.listener, self.request) {
            Ok(url) => ExplainedAction::Redirect(redirect.status, String::from_utf8_lossy(&url).into_owned()),
            Err(reply) => ExplainedAction::Refuse(reply.status),
        }
    }

    fn explain_files(&self, files: &StaticFiles, rng: &mut Rng) -> ExplainedAction {
        if !static_files::supports_method(&self.request.method) {
            return match files.pool_after(405) {
                Some(pool) => self.explain_upstream(&UpstreamTarget::new(pool), rng),
                None => ExplainedAction::Answer(405),
            };
        }

        // Only the file system can tell which file it is.
        let folder = self.settings.folders.iter().find(|folder| folder.name == files.folder);
        let protections = self.routed.fallback_protections.iter();
        ExplainedAction::File(FileRequest {
            files: files.clone(),
            root: folder.map(|folder| folder.root.clone()),
            target: self.routed.target_for_node(self.request).to_vec(),
            fallback_protections: protections
                .map(|protection| protection.entry.route.name.clone())
                .collect(),
        })
    }
}

/// Returns the reason why this request would not be retried at another node if its node does not respond. Returns
/// `None` if it would be retried.
fn find_no_retry_reason(request: &RequestHead, pool: &Pool) -> Option<NoRetryReason> {
    if !pool.avoid_silent_nodes {
        return Some(NoRetryReason::Disabled);
    }
    if pool.retries == 0 {
        return Some(NoRetryReason::NoRetries);
    }

    // Assume that the body can be sent again, to check the method alone.
    let is_replayable = true;
    if AttemptError::Timeout.permitted_retry(&request.method, is_replayable) != RetryTarget::OtherNode {
        return Some(NoRetryReason::Method);
    }

    // Only the real request shows whether a body without `Content-Length` is too long.
    let is_too_long = matches!(request.length, Length::Counted(length) if length > REPLAY_BYTES_MAX as u64);
    is_too_long.then_some(NoRetryReason::Body)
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
            (Method::Get, short, false, &usual, None),
            (Method::Options, Length::Chunked, false, &usual, None),
            (Method::Get, long, false, &usual, Some(Body)),
            (Method::Put, short, false, &usual, Some(NoRetryReason::Method)),
            (Method::Put, long, true, &usual, Some(NoRetryReason::Method)),
            (Method::Delete, Length::None, false, &usual, Some(NoRetryReason::Method)),
            (Method::Post, Length::None, false, &usual, Some(NoRetryReason::Method)),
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
