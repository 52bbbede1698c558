//! External authorization: nodes of another pool decide whether a request is forwarded, as with `auth_request` in
//! nginx.
//!
//! If several matching routes have a check, each has to allow the request, in the order of the routes. Checks also
//! protect files, redirects and fixed responses. A request that a route refuses is not checked.

mod request_head;

use std::net::IpAddr;
use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::bounds::EXTERNAL_CHECK_ANSWER_BYTES_MAX;
use evenkeel_core::model::{ExternalAuth, FieldName, Route};
use evenkeel_core::route::RouteEntry;
use evenkeel_core::sys;
use evenkeel_core::view::{PickRequest, PickedNode};
use tokio::time::timeout_at;

use self::request_head::build_request_head;
use super::client_connection::{ClientConnection, ConnectionContext};
use super::exchange::Exchange;
use super::fields::{Fields, KnownField};
use super::local_reply::{AuthorizationResponse, LocalReply};
use super::message::RequestHead;
use super::pick_inputs::PickInputs;
use super::reply::Reply;
use super::retry::{AttemptError, RetryTarget};
use super::status_reply::StatusReply;
use super::subrequest::{self, BodyHandling, Subrequest, SubrequestResponse};
use crate::attempts::{Attempts, RetryDecision};
use crate::client_disconnect::run_until_disconnect;
use crate::listener_counters::increment;
use crate::pick::{pick_next_now, pick_or_wait};
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

/// Response fields that the client does not get if the authorization server rejects its request, apart from those of
/// the connection: the peer writes them itself.
const WRITTEN_BY_PEER: [KnownField; 2] = [KnownField::ContentLength, KnownField::Date];

/// Sends an authorization request for every matching route that requires one. If all are accepted, the request has the
/// response fields that these routes copy.
pub(super) async fn authorize(connection: &mut ClientConnection<'_>) -> ControlFlow<Reply> {
    let routes = connection.exchange.routed.decision.entries();
    let routes: Vec<Arc<_>> = routes
        .filter(|entry| entry.route.then.check.is_some())
        .map(Arc::clone)
        .collect();

    for entry in routes {
        let Some(check) = &entry.route.then.check else { continue };
        let until = sys::now() + check.timeout;
        let response = match request_authorization(connection, &entry, check, until).await {
            Some(Ok(response)) => response,
            Some(Err(failure)) => {
                tracing::debug!(route = %entry.route.name, pool = %check.pool, ?failure, "An authorization failed.");
                increment(&connection.context.listener.failures.checks_failed);
                return Break(StatusReply::NOT_CHECKED.into());
            }
            None => return Break(Reply::ClientGone),
        };

        if response.head.status >= 300 {
            increment(&connection.context.listener.counts.requests_refused);
            return Break(reply_for_check(connection, &entry.route, check, response));
        }

        let Exchange { request, routed, .. } = &mut connection.exchange;
        replace_fields(&mut request.fields, check.copied_fields(), &response.head.fields);
        copy_cookies(&response.head.fields, &mut routed.authorization_cookies);
    }
    Continue(())
}

/// Returns the reply for a request that a check has rejected: the way to its sign-in page, or its response.
fn reply_for_check(
    connection: &mut ClientConnection<'_>,
    route: &Route,
    check: &ExternalAuth,
    response: SubrequestResponse,
) -> Reply {
    let (401, Some(sign_in)) = (response.head.status, &check.sign_in) else {
        return reply_for_rejection(response);
    };

    let Exchange { request, routed, .. } = &mut connection.exchange;
    copy_cookies(&response.head.fields, &mut routed.authorization_cookies);
    match routed.redirect_url(sign_in, route, connection.context.listener, request) {
        Ok(location) => Reply::Local(LocalReply::Redirect(302, location)),
        Err(reply) => reply.into(),
    }
}

/// Converts the response with which an authorization server rejects a request to the reply for the client.
fn reply_for_rejection(response: SubrequestResponse) -> Reply {
    let SubrequestResponse { head, body } = response;

    let mut fields = Fields::default();
    for field in head.fields.iter() {
        let is_for_client = field.known == KnownField::ProxyAuthenticate || !field.known.is_hop_by_hop();
        if is_for_client && !field.dropped && !WRITTEN_BY_PEER.contains(&field.known) {
            fields.push(field.name, field.value);
        }
    }

    Reply::Local(LocalReply::Checked(AuthorizationResponse {
        status: head.status,
        fields,
        body,
        reason: "rejected by the authorization server",
    }))
}

/// Replaces fields of the request by those of the response. Each pair has the name in the request, and that in the
/// response.
fn replace_fields<'n>(
    request: &mut Fields,
    names: impl Iterator<Item = (&'n FieldName, &'n FieldName)>,
    response: &Fields,
) {
    for (name, source) in names {
        let is_renamed = name != source;
        let name = name.as_str().as_bytes();
        request.drop_field_and_variants(name);

        for field in response.iter() {
            if !field.dropped && field.name.eq_ignore_ascii_case(source.as_str().as_bytes()) {
                request.push_own(if is_renamed { name } else { field.name }, field.value);
            }
        }
    }
}

/// Copies the cookies that an authorization server sets for the client, such as a renewed login.
fn copy_cookies(response: &Fields, out: &mut Vec<Vec<u8>>) {
    for field in response.iter() {
        if !field.dropped && field.name.eq_ignore_ascii_case(b"set-cookie") {
            out.push(field.value.to_vec());
        }
    }
}

/// Builds the authorization request for one route, sends it, and returns the response. Returns `None` if the client
/// disconnects first.
async fn request_authorization(
    connection: &mut ClientConnection<'_>,
    entry: &RouteEntry,
    check: &ExternalAuth,
    until: Instant,
) -> Option<Result<SubrequestResponse, AttemptError>> {
    let target = UpstreamTarget::new(&check.pool);
    let inputs = PickInputs::from_request(&connection.context, &connection.exchange, &target);
    let pick_request = inputs.pick_request(&target);

    let Exchange { request, routed, .. } = &connection.exchange;
    let protected = routed.protected_target(entry, request);
    let client_ip = routed.client;
    let scheme = routed.scheme(connection.context.listener);
    let auth_head = build_request_head(request, protected, &check.path, client_ip, scheme);

    let ClientConnection {
        context, client, timer, ..
    } = connection;
    let sending = pin!(send_with_retries(context, &auth_head, client_ip, &pick_request, until));
    run_until_disconnect(client, timer, &context.worker.buffers, sending).await
}

/// Sends an authorization request until a node responds with a status below 500. Returns the last failure if no
/// further retry is permitted.
async fn send_with_retries(
    context: &ConnectionContext<'_>,
    auth_head: &RequestHead,
    client_ip: IpAddr,
    pick_request: &PickRequest<'_>,
    until: Instant,
) -> Result<SubrequestResponse, AttemptError> {
    let ConnectionContext { worker, listener, .. } = context;
    let mut attempts = Attempts::default();
    let is_browser = || false;
    let picking = pick_or_wait(worker, listener, pick_request, attempts.nodes(), is_browser);
    let Ok(first_pick) = timeout_at(until.into(), picking).await else {
        return Err(AttemptError::Connect);
    };
    let mut picked = first_pick.map_err(|_| AttemptError::Connect)?;

    // A retry at the same node must not get another idle connection, which may be stale too.
    let mut fresh_only = false;
    loop {
        let message = Subrequest::new(context, auth_head, &[], client_ip, &picked, &auth_head.target, None);
        let now = sys::now();
        let attempt_until = now + attempts.attempt_timeout(&picked, until.saturating_duration_since(now));
        let body = BodyHandling::Bytes(EXTERNAL_CHECK_ANSWER_BYTES_MAX);
        let alternatives = Some((pick_request, &attempts));
        let sent = subrequest::send(worker, &picked, &message, fresh_only, alternatives, body, attempt_until).await;
        let failure = match sent {
            Ok(response) if response.head.status < 500 => return Ok(response),
            Ok(response) => AttemptError::from_status(response.head.status),
            Err(failure) => failure,
        };

        let is_replayable = true;
        match failure.permitted_retry(&message.request.method, is_replayable) {
            RetryTarget::SameNode => fresh_only = true,
            RetryTarget::OtherNode => {
                let next = pick_other_node(worker, &mut attempts, picked, failure, pick_request, until).await;
                picked = next.ok_or(failure)?;
                fresh_only = false;
            }
            RetryTarget::No => return Err(failure),
        }
    }
}

/// Records the failure of a node, and picks the node for the retry. Returns `None` if no time, retry or node is left.
async fn pick_other_node(
    worker: &Worker,
    attempts: &mut Attempts,
    failed_node: PickedNode,
    failure: AttemptError,
    pick_request: &PickRequest<'_>,
    until: Instant,
) -> Option<PickedNode> {
    if sys::now() >= until {
        return None;
    }

    // This future is large, and only failed checks need it.
    let waiting = Box::pin(attempts.record_failure_and_wait_for_retry(worker, failed_node, failure, pick_request));
    let may_pick_again = timeout_at(until.into(), waiting).await.unwrap_or(false);
    if !may_pick_again {
        return None;
    }

    // The limit on retries depends on the picked node: for example, the first backup may exceed it.
    let next = pick_next_now(worker, pick_request, attempts.nodes()).ok()?;
    let decision = attempts.decide_and_count_retry(&next, failure, pick_request, sys::now());
    (decision != RetryDecision::No).then_some(next)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use super::*;
    use crate::http::forward::write_client_fields;
    use crate::http::head_writer::HeadWriter;
    use crate::http::message::{HttpVersion, RequestHead};
    use crate::http::origin::RequestOrigin;

    #[test]
    fn nodes_get_the_copied_fields_and_not_those_of_the_client() {
        let mut response = Fields::default();
        response.push(b"X-Forwarded-User", b"ada");
        let mut head = RequestHead::default();
        for name in ["X-Forwarded-User", "x_forwarded_user", "X-Forwarded-Groups"] {
            head.fields.push(name.as_bytes(), b"forged");
        }
        let name = "x-forwarded-user".parse().unwrap();
        replace_fields(&mut head.fields, [(&name, &name)].into_iter(), &response);
        let origin = RequestOrigin::new(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 5_000), false, &[]);
        let mut out = Vec::new();
        write_client_fields(&head, origin, None, &mut HeadWriter::new(HttpVersion::Http1, &mut out));
        let written = String::from_utf8(out).unwrap();
        assert!(written == "X-Forwarded-User: ada\r\n", "{written}");
    }
}
