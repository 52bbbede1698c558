//! Proxy listeners: one port for HTTP CONNECT, plain proxy requests and SOCKS5, whose nodes are exits.
//!
//! ```text
//! request.rs (http.rs, socks.rs) --> login.rs --> routes, limits --> exits.rs or directly --> relay or plain.rs
//! ```
//!
//! The client gets its response only when the destination is reached, so that any number of exits can be tried before.
//! `error.rs` has the responses for both protocols if it is not.
//!
//! A route may also let this peer reach the destination itself. Clients choose names and what they resolve to, so each
//! address is checked, and the connection goes to one of the checked ones.

mod error;
mod exits;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod http;
mod login;
mod outbound;
mod plain;
mod request;
mod socks;

use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use evenkeel_core::http_client::{connect_to_any, resolve};
use evenkeel_core::model::{AddressKind, Cidr, ConnectionInfo, NodeAddress, unwrap_embedded_ipv4};
use evenkeel_core::rate_limit::ConcurrencyPermit;
use evenkeel_core::sys::{self, is_local_address};
use tokio::time::timeout;

use self::error::ProxyError;
use self::exits::ExitSearch;
use self::login::authenticate;
use self::outbound::Outbound;
use self::request::{ProxyClient, ProxyRequest};
use crate::access_log::ExchangeEnd;
use crate::client_disconnect::run_until_disconnect;
use crate::deadline_timer::DeadlineTimer;
use crate::first_bytes::Arrival;
use crate::http::message::RequestHead;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::login_grant::{LoginGrant, run_while_granted};
use crate::relay::{RelayEnd, RelayLimits, RelayedBytes, relay};
use crate::request_limits::check_limits;
use crate::settings::ForwardProxySettings;
use crate::stream::{AbortOnClose, Stream};
use crate::tcp::access_log_record::ConnectionLogGuard;
use crate::tcp::count_relay_end;
use crate::tcp::routing::match_proxy_routes;
use crate::upstream_target::RouteAction;
use crate::worker::Worker;

pub(crate) use http::parse_destination;

/// Time in which a client has to send its request, with its login.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves one connection of a client: reads its request, connects to the destination, and transfers the data. An error
/// in any of these steps is logged, and sent to the client if it is still connected.
pub(crate) async fn serve(
    worker: &Worker,
    listener: &OpenListener,
    settings: &ForwardProxySettings,
    Arrival {
        client: stream, info, ..
    }: Arrival,
) {
    let began = sys::now();
    let ip = info.client.ip();
    let relayed = RelayedBytes::new(listener);
    let mut log_guard = ConnectionLogGuard::new(worker, listener, &stream.io, info.client, began);

    if worker.is_banned(ip) || !settings.admits(ip) {
        increment(&listener.counts.connections_refused);
        log_guard.record_end(&relayed, ExchangeEnd::Refused);
        stream.io.abort_on_close();
        return;
    }

    let mut client = ProxyClient::new(stream, DeadlineTimer::new(began), &worker.buffers);
    let connection = ProxyConnection {
        worker,
        listener,
        settings,
        info: &info,
        relayed: &relayed,
    };
    let served = connection.serve_request(&mut client, &mut log_guard).await;

    if let Err(error) = served {
        log_guard.record_end(&relayed, error.exchange_end());
        if error.exchange_end() == ExchangeEnd::Refused {
            increment(&listener.counts.connections_refused);
        }
        if error != ProxyError::GONE {
            log_guard.record_error(error.status, error.reason);
            client.send_error(error).await;
        }
    }
}

/// The state that the steps of serving an admitted client share.
struct ProxyConnection<'a> {
    worker: &'a Worker,
    listener: &'a OpenListener,
    settings: &'a ForwardProxySettings,
    info: &'a ConnectionInfo,
    relayed: &'a RelayedBytes<'a>,
}

impl ProxyConnection<'_> {
    /// Reads the request of the client, connects to its destination, and transfers the data.
    async fn serve_request(
        &self,
        client: &mut ProxyClient<'_>,
        log_guard: &mut ConnectionLogGuard<'_>,
    ) -> Result<(), ProxyError> {
        let request = self.read_request(client).await?;
        log_guard.record_destination(&request.destination.address);

        // The permits count the connection against the limits of its routes until the transfer ends.
        let (outbound, _permits) = {
            let reaching = pin!(reach_destination(
                self.worker,
                self.listener,
                self.settings,
                self.info,
                &request
            ));
            let reached = run_until_disconnect(&mut client.stream, &mut client.timer, client.buffers, reaching).await;
            reached.unwrap_or(Err(ProxyError::GONE))?
        };
        // A tunnel may stay open for hours, and does not need this memory.
        drop(request.destination);

        self.transfer(client, request.plain.as_ref(), &request.grants, outbound, log_guard)
            .await
    }

    /// Reads the request and checks its login. A client that takes longer than [`REQUEST_TIMEOUT`] counts as gone.
    async fn read_request(&self, client: &mut ProxyClient<'_>) -> Result<ProxyRequest, ProxyError> {
        let ip = self.info.client.ip();
        let reading = client.read_request(async |login| authenticate(self.worker, self.settings, ip, login).await);
        timeout(REQUEST_TIMEOUT, reading).await.unwrap_or(Err(ProxyError::GONE))
    }

    /// Forwards the `plain` request, or else relays a tunnel. Records the end, unless it returns an error.
    async fn transfer(
        &self,
        client: &mut ProxyClient<'_>,
        plain: Option<&RequestHead>,
        grants: &[LoginGrant],
        mut outbound: Outbound,
        log_guard: &mut ConnectionLogGuard<'_>,
    ) -> Result<(), ProxyError> {
        let picked = outbound.picked.as_ref();
        if let Some(picked) = picked {
            log_guard.record_node(picked, outbound.carrier.as_deref());
            picked.count_request();
        }

        let closing_reason = || self.worker.take_closing_reason(&picked?.node().live, None);
        let limits = RelayLimits {
            idle: self.settings.idle_timeout,
            closing_reason: &closing_reason,
            first_bytes_check: None,
        };
        let node = picked.map(|picked| &*picked.node().live);
        let count_up = |bytes| self.relayed.count_up(node, bytes);
        let count_down = |bytes| self.relayed.count_down(node, bytes);

        let server = &mut outbound.stream;
        let ended = if let Some(request) = plain {
            let http_proxy = match picked {
                Some(picked) if !outbound.is_tunnel => Some(&picked.pool().settings().exit),
                _ => None,
            };
            let ended = {
                let forwarding = pin!(plain::forward(
                    client,
                    server,
                    request,
                    http_proxy,
                    &limits,
                    &count_up,
                    &count_down
                ));
                run_while_granted(self.worker, self.listener, grants, forwarding).await
            };
            if ended.is_none() {
                // Otherwise the client could take a part of the response for the whole.
                client.stream.io.abort_on_close();
            }
            ended.transpose()?
        } else {
            if !client.confirm_tunnel(&outbound.first_bytes).await {
                return Err(ProxyError::GONE);
            }
            let ProxyClient {
                stream, timer, buffers, ..
            } = client;
            let relaying = pin!(relay(stream, server, timer, limits, buffers, &count_up, &count_down));
            run_while_granted(self.worker, self.listener, grants, relaying).await
        };
        let ended = ended.unwrap_or(RelayEnd::Revoked);

        log_guard.record_end(self.relayed, ended.into());
        count_relay_end(self.listener, node, ended);
        Ok(())
    }
}

/// Applies the routes and their limits to a request, and connects to its destination.
async fn reach_destination(
    worker: &Worker,
    listener: &OpenListener,
    settings: &ForwardProxySettings,
    info: &ConnectionInfo,
    request: &ProxyRequest,
) -> Result<(Outbound, Vec<ConcurrencyPermit>), ProxyError> {
    let client = info.client.ip();
    let now = sys::now();
    let decision = worker.with_view(|view| {
        let rng = &mut worker.rng.borrow_mut();
        match_proxy_routes(view, listener, client, &request.destination, &worker.shared.geo, rng)
    });
    let permits = check_limits(&worker.shared.limiter, &decision, client, |_| None, now)
        .map_err(|limit| ProxyError::forbidden(limit.status, "too many requests"))?;

    let end = decision.end.as_ref().and_then(|entry| entry.route.then.end.as_ref());
    let action = worker.with_view(|view| RouteAction::from_route_end(end, listener.current_pool_name(view), view));
    let reaching = async {
        match action.ok_or(ProxyError::NO_EXIT)? {
            RouteAction::Forward(target) => {
                let search = ExitSearch {
                    worker,
                    listener,
                    info,
                    request,
                };
                search.open(&target).await
            }
            RouteAction::Direct(allowed) => connect(worker, &request.destination.address, allowed).await,
            RouteAction::Refuse(status) => Err(ProxyError::forbidden(status, "blocked by a routing rule")),
            RouteAction::Redirect(_) | RouteAction::Answer(_) | RouteAction::Files(_) => {
                Err(ProxyError::forbidden(403, "blocked by a routing rule"))
            }
        }
    };

    let outbound = timeout(settings.tunnel_timeout, reaching)
        .await
        .unwrap_or(Err(ProxyError::TIMEOUT))?;
    Ok((outbound, permits))
}

const FORBIDDEN: ProxyError = ProxyError::forbidden(403, "the address is not public, or belongs to a peer");

/// Connects to a public address of the destination, or to one in `allowed`.
async fn connect(worker: &Worker, to: &NodeAddress, allowed: &[Cidr]) -> Result<Outbound, ProxyError> {
    let mut addresses = resolve(&to.host, &worker.names)
        .await
        .map_err(|_| ProxyError::UNREACHABLE)?;
    addresses.retain(|ip| may_reach(*ip, allowed, |ip| (worker.shared.is_peer)(ip) || is_local_address(ip)));
    if addresses.is_empty() {
        return Err(FORBIDDEN);
    }

    let stream = connect_to_any(addresses, to.port)
        .await
        .map_err(|_| ProxyError::UNREACHABLE)?;
    if let Some(socket) = stream.kernel() {
        let _ = socket.set_nodelay(true);
    }
    Ok(Outbound::new(Stream::Plain(stream)))
}

fn may_reach(ip: IpAddr, allowed: &[Cidr], is_peer: impl Fn(IpAddr) -> bool) -> bool {
    allowed.iter().any(|range| range.contains(ip))
        || (AddressKind::from_ip(ip) == AddressKind::Public && !is_peer(unwrap_embedded_ipv4(ip)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_and_allowed_addresses_are_reached() {
        let (allowed, peer) = (["10.1.0.0/16".parse().unwrap()], IpAddr::from([203, 0, 113, 9]));
        let reached = ["203.0.113.7", "2001:db8::1", "10.1.0.1", "64:ff9b::203.0.113.7"];
        let others = "127.0.0.1 0.0.0.0 ::1 :: 169.254.0.1 fe80::1 10.2.0.1 172.16.0.1 192.168.0.1 100.64.0.1 fd00::1 \
            224.0.0.1 255.255.255.255 ::ffff:127.0.0.1 64:ff9b::10.2.0.1 2002:7f00:1:: 203.0.113.9 64:ff9b::203.0.113.9";
        for ip in others.split(' ').chain(reached) {
            assert_eq!(
                may_reach(ip.parse().unwrap(), &allowed, |ip| ip == peer),
                reached.contains(&ip),
                "{ip}"
            );
        }
    }
}
