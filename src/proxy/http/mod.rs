//! HTTP: one model of requests and responses (heads, bodies, trailers, upgrades) for all versions, and the codecs for
//! it.
//!
//! The path of a request:
//!
//! 1. `h1/` or `h2/` reads its head into the common model in `message.rs`.
//! 2. `handle_request.rs` runs the steps in `request_steps.rs`: route, admit, authorize and serve. Each one lets the
//!    request go on, or returns its reply. `access.rs` has the two steps that check access.
//! 3. In the last step, `cache/` may have a response. Otherwise `upstream/` picks nodes until one responds or
//!    `retry.rs` permits no more attempts. `send/` sends the request (`upload.rs`) and waits for the response's head.
//!    `silent_nodes/` detects nodes that respond to no request, and `hedging.rs` keeps the request open there while
//!    another node has it too. A probe finds out when a node that hangs responds again.
//! 4. `reply.rs` sends the reply: one of `local_reply.rs`, a static file, a stored response, or with `response/` that
//!    of the node, while the rest of the request may still be on its way there. After a change of protocol,
//!    `tunnel.rs` relays the bytes.
//! 5. `access_log_record.rs` records the request in the access log and in traces. If it has failed or was slow,
//!    `failure_record.rs` keeps it with the attempts from `timeline.rs`.
//!
//! Only `head_writer.rs`, `body/` and the codecs know how a version of HTTP frames a message. `forward.rs` decides
//! which fields the other side gets.
//!
//! `client_connection.rs` has the state of the connection, and `exchange.rs` that of the current request. A step that
//! needs only parts of them gets these parts. Requests that the peer sends by itself, for external authorization,
//! `mirror.rs` and those probes, are sent by `subrequest.rs`.

mod access;
pub(crate) mod access_log_record;
pub(crate) mod body;
mod body_buffer;
mod body_memory;
mod body_reader;
pub(crate) mod buffer_disk;
pub(crate) mod cache;
pub(crate) mod client_connection;
pub(crate) mod compress;
mod dashboard;
pub(crate) mod encoded_message;
pub(crate) mod error_pages;
pub(crate) mod exchange;
pub(crate) mod external_auth;
pub(crate) mod failure_record;
pub(crate) mod fields;
pub(crate) mod forward;
pub(crate) mod grpc;
pub(crate) mod h1;
pub(crate) mod h2;
pub(crate) mod handle_request;
pub(crate) mod head_writer;
pub(crate) mod health_endpoint;
mod hedging;
mod invalid_responses;
mod local_body;
pub(crate) mod local_reply;
mod login;
pub(crate) mod message;
pub(crate) mod mirror;
pub(crate) mod origin;
pub(crate) mod pick_inputs;
pub(crate) mod rate_limit;
mod reply;
mod request_steps;
pub(crate) mod response;
mod response_head;
pub(crate) mod retry;
mod route_request;
pub(crate) mod routing;
mod selection;
pub(crate) mod send;
pub(crate) mod silent_nodes;
pub(crate) mod site_api;
pub(crate) mod static_files;
pub(crate) mod status_reply;
pub(crate) mod subrequest;
pub(crate) mod timeline;
mod tunnel;
mod upload;
pub(crate) mod upstream;
mod upstream_connection;
