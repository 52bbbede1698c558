//! A request from its head to its record: its steps, its reply, and what is counted and logged.

use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;

use evenkeel_core::sys;

use super::access_log_record::{self, AccessLogGuard};
use super::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use super::reply::{Reply, send_reply};
use super::request_steps::run_steps;
use super::{grpc, login, mirror};
use crate::access_log::ExchangeEnd;
use crate::login_grant::run_while_granted;

/// Handles the request whose head `connection` has read, and records it. An upgraded connection is recorded when it
/// ends.
pub(super) async fn handle_request(connection: &mut ClientConnection<'_>) -> ConnectionAction {
    let guard = AccessLogGuard::new(connection);
    let connection = &mut *guard.0;
    connection.exchange.began = sys::now();
    access_log_record::begin_trace(&connection.context, &mut connection.exchange);
    grpc::begin_call(connection);

    // The steps run again if the pool of the request is renamed or removed before anything is sent.
    let mut is_first_run = true;
    let reply = loop {
        match run_steps(connection, is_first_run).await {
            Break(reply) => break reply,
            Continue(()) => is_first_run = false,
        }
    };
    let reply = if connection.exchange.routed.is_preflight {
        login::reduce_to_cors(connection, reply)
    } else {
        reply
    };

    let next = if connection.exchange.routed.grants.is_empty() {
        send_reply(connection, reply).await
    } else {
        Box::pin(send_reply_to_user(connection, reply)).await
    };
    let ClientConnection { context, exchange, .. } = connection;
    if matches!(next, ConnectionAction::Tunnel(..)) {
        // The upgraded connection keeps its concurrency permits.
        exchange.record(|note| note.is_open = false);
    } else {
        grpc::end_call(&context.listener.counts, exchange);
        mirror::send_copies(context, exchange);
        exchange.routed.permits.clear();
        access_log_record::record_request(context, exchange);
    }
    next
}

/// Sends the reply to a user who has logged in, and cuts it off if that user loses access meanwhile.
async fn send_reply_to_user(connection: &mut ClientConnection<'_>, reply: Reply) -> ConnectionAction {
    let ConnectionContext { worker, listener, .. } = connection.context;
    let grants = std::mem::take(&mut connection.exchange.routed.grants);
    let next = run_while_granted(worker, listener, &grants, pin!(send_reply(connection, reply))).await;

    // A tunnel needs them again.
    connection.exchange.routed.grants = grants;
    next.unwrap_or_else(|| {
        connection.exchange.record(|note| note.end = ExchangeEnd::Refused);
        ConnectionAction::Abort
    })
}
