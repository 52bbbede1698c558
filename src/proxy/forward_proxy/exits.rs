//! Reaches the destination of a client through an exit, or through another one of the same region if that fails.

use std::future::pending;

use evenkeel_core::model::{ConnectionInfo, PoolName, RegionChoice};
use evenkeel_core::sys;
use evenkeel_core::view::{Affinity, PickContext, PickRequest, PickedNode};
use tokio::time::sleep;

use super::error::ProxyError;
use super::outbound::{OpenTunnelError, Outbound};
use super::request::ProxyRequest;
use crate::attempts::{Attempts, RetryDecision};
use crate::http::retry::AttemptError;
use crate::listen::OpenListener;
use crate::pick::{pick_next_now, pick_or_wait};
use crate::tcp::pick_inputs::TcpPickInputs;
use crate::tcp::routing::client_region;
use crate::tcp::upstream::{ConnectMode, connect_to_node};
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

/// The search for an exit that reaches the destination of a request.
pub(super) struct ExitSearch<'a> {
    pub(super) worker: &'a Worker,
    pub(super) listener: &'a OpenListener,
    pub(super) info: &'a ConnectionInfo,
    pub(super) request: &'a ProxyRequest,
}

impl ExitSearch<'_> {
    /// Connects to the destination through an exit of the target's pool, or else of its fallback pool.
    ///
    /// If the client asks for an exit region, the choice of regions is strict: the exit must be in the regions of the
    /// route, or in the requested region if the route names none.
    pub(super) async fn open(&self, target: &UpstreamTarget<'_>) -> Result<Outbound, ProxyError> {
        let exit_region = self.request.destination.exit_region.as_ref();
        let required_regions = exit_region.map(|region| {
            let prefer = match target.regions {
                Some(route_regions) => route_regions.prefer.clone(),
                None => vec![region.clone()],
            };
            RegionChoice { prefer, strict: true }
        });

        let client = self.info.client.ip();
        let geo = &self.worker.shared.geo;
        let region = self.worker.with_view(|view| client_region(view, geo, client));
        let first = PickRequest {
            regions: required_regions.as_ref().or(target.regions),
            ..target.pick_request(PickContext::of(client, sys::now()), region.as_ref())
        };

        let opened = self.open_in_pool(first, target.fallback.is_some()).await;
        if opened.is_err()
            && let Some(fallback) = target.fallback
        {
            let second = PickRequest {
                pool: &fallback.pool,
                node: None,
                ..first
            };
            return self.open_in_pool(second, false).await;
        }
        opened
    }

    /// Tries one exit of a pool after another, until one reaches the destination or no retry is permitted. On failure,
    /// returns the error of the last exit that was tried, if there was one.
    async fn open_in_pool(
        &self,
        mut pick_request: PickRequest<'_>,
        has_fallback: bool,
    ) -> Result<Outbound, ProxyError> {
        let mut attempts = Attempts::for_relay();
        let mut last_error: Option<ProxyError> = None;

        loop {
            let pick = self.pick_exit(&mut pick_request, &mut attempts).await;
            let mut picked = pick.map_err(|pick_error| last_error.unwrap_or(pick_error))?;
            picked.begin_relay();

            // The limit on retries depends on the picked exit: for example, the first backup may exceed it.
            if let Some(error) = last_error {
                let retry = attempts.decide_and_count_retry(&picked, attempt_error(error), &pick_request, sys::now());
                if retry == RetryDecision::No {
                    return Err(error);
                }
            }

            let error = match self.open_at_exit(&picked, &pick_request, &attempts, has_fallback).await {
                Ok(outbound) => {
                    return Ok(Outbound {
                        picked: Some(picked),
                        ..outbound
                    });
                }
                Err(error) => error,
            };

            let may_pick_again =
                attempts.record_failure_and_check_retry(&picked, attempt_error(error), &pick_request, sys::now());
            if !may_pick_again {
                return Err(error);
            }
            last_error = Some(error);
        }
    }

    /// Picks an exit that was not tried yet. If all exits are full, waits in the queue of the pool.
    async fn pick_exit(
        &self,
        pick_request: &mut PickRequest<'_>,
        attempts: &mut Attempts,
    ) -> Result<PickedNode, ProxyError> {
        loop {
            pick_request.ask = self.pick_context(pick_request.pool, pick_request.regions, attempts);
            // The first try skips the queue, because the clients in it may all wait for exits in another region.
            let picked = if let Ok(picked) = pick_next_now(self.worker, pick_request, attempts.nodes()) {
                picked
            } else {
                if self.request.session.is_some() {
                    // A session that has to wait takes whichever exit becomes free first.
                    pick_request.ask.stick = Affinity::Free;
                }
                pick_or_wait(self.worker, self.listener, pick_request, attempts.nodes(), || false).await?
            };

            // The pick treats an exit without a region as near this peer, but its traffic may leave anywhere. So such
            // an exit is skipped if the client asks for a region.
            let exit_has_region = picked.node().settings().region.is_some();
            let accepts_any_region = self.request.destination.exit_region.is_none();
            if exit_has_region || accepts_any_region {
                return Ok(picked);
            }
            attempts.add_node(&picked);
        }
    }

    fn pick_context(&self, pool: &PoolName, regions: Option<&RegionChoice>, attempts: &Attempts) -> PickContext {
        self.worker.with_view(|view| {
            let context = TcpPickInputs {
                client: self.info.client.ip(),
                client_id: None,
                role: None,
            }
            .pick_context(pool, view);
            let Some((session, pool)) = self.request.session.zip(view.pool(pool)) else {
                return context;
            };
            PickContext {
                stick: pool.exit_for_session(session, regions, view.regions(), attempts.nodes()),
                ..context
            }
        })
    }

    /// Connects to the picked exit, and asks it for a tunnel to the destination. The timeout of the exit applies only
    /// if there is another exit or a fallback pool to try.
    async fn open_at_exit(
        &self,
        picked: &PickedNode,
        pick_request: &PickRequest<'_>,
        attempts: &Attempts,
        has_fallback: bool,
    ) -> Result<Outbound, ProxyError> {
        let mut outbound = self.connect_to_exit(picked, pick_request, attempts).await?;
        let give_up = self.wait_until_giving_up(picked, pick_request, attempts, has_fallback);
        let opened = tokio::select! {
            opened = outbound.open_tunnel(&picked.pool().settings().exit, self.request) => opened,
            () = give_up => return Err(ProxyError::TIMEOUT),
        };

        match opened {
            // The exit has refused a tunnel, but may forward the plain request, which gets a new connection.
            Ok(()) if !outbound.is_tunnel => Ok(Outbound {
                is_tunnel: false,
                ..self.connect_to_exit(picked, pick_request, attempts).await?
            }),
            Ok(()) => Ok(outbound),
            Err(OpenTunnelError::Destination(error)) => Err(error),
            Err(OpenTunnelError::Exit(error)) => {
                if let Some(times) = self.worker.exits_failed.count_and_take_if_due(sys::now()) {
                    tracing::warn!(node = %picked.node().settings().id, %error, times,
                        "An exit does not work as a proxy. Check `exit` in its pool.");
                }
                self.worker.request_health_check(picked.node());
                Err(ProxyError::EXIT_DOWN)
            }
        }
    }

    async fn connect_to_exit(
        &self,
        picked: &PickedNode,
        pick_request: &PickRequest<'_>,
        attempts: &Attempts,
    ) -> Result<Outbound, ProxyError> {
        let connected = connect_to_node(
            self.worker,
            self.listener,
            picked,
            pick_request,
            attempts,
            self.info,
            ConnectMode::Confirmed,
        )
        .await;
        let connection = connected.map_err(|_| ProxyError::EXIT_DOWN)?;
        Ok(Outbound {
            carrier: connection.setup.carrier,
            ..Outbound::new(connection.stream)
        })
    }

    /// Waits for the timeout of the picked exit, and requests a health check of it. Then completes if there is another
    /// exit or a fallback pool to try, and otherwise never.
    async fn wait_until_giving_up(
        &self,
        picked: &PickedNode,
        pick_request: &PickRequest<'_>,
        attempts: &Attempts,
        has_fallback: bool,
    ) {
        sleep(picked.pool().settings().exit.timeout).await;
        self.worker.request_health_check(picked.node());
        let may_retry = attempts.has_retry_left(picked.pool());
        let has_alternative =
            has_fallback || (may_retry && attempts.can_switch_node(self.worker, picked, pick_request));
        if !has_alternative {
            pending::<()>().await;
        }
    }
}

/// Classifies an error for the retry rules. Only an exit that is down counts as an unreachable node, which may be
/// exempt from the retry limit. Any other error may come from the destination, and would then repeat at every exit.
fn attempt_error(error: ProxyError) -> AttemptError {
    if error == ProxyError::EXIT_DOWN {
        AttemptError::Connect
    } else {
        AttemptError::LocalConnect
    }
}
