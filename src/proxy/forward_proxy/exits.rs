//! Reaches the destination of a client through an exit, or through another one of the same region if that fails.

use std::future::pending;

use evenkeel_core::model::{ConnectionInfo, PoolName, RegionChoice};
use evenkeel_core::sys;
use evenkeel_core::view::{Affinity, PickContext, PickRequest, PickedNode};
use tokio::time::sleep;

use super::error::ProxyError;
use super::outbound::Outbound;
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
    /// Tries the exits of a pool, and then those of its fallback. A client that names a region gets an exit in that
    /// one, or in those that the route names instead, and in no other.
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

    async fn open_in_pool(
        &self,
        mut pick_request: PickRequest<'_>,
        has_fallback: bool,
    ) -> Result<Outbound, ProxyError> {
        let mut attempts = Attempts::default();
        let mut last_failure: Option<(ProxyError, AttemptError)> = None;

        loop {
            let mut picked = match (self.pick_exit(&mut pick_request, &mut attempts).await, last_failure) {
                (Ok(picked), _) => picked,
                (Err(_), Some((last_error, _))) => return Err(last_error),
                (Err(error), None) => return Err(error),
            };
            picked.begin_relay();
            if let Some((error, failure)) = last_failure
                && attempts.decide_and_count_retry(&picked, failure, &pick_request, sys::now()) == RetryDecision::No
            {
                return Err(error);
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

            // Other errors may be those of the destination, so they count as retries: all exits would have them.
            let failure = if error == ProxyError::EXIT_DOWN {
                AttemptError::Connect
            } else {
                AttemptError::LocalConnect
            };
            if !attempts.record_failure_and_check_retry(&picked, failure, &pick_request, sys::now()) {
                return Err(error);
            }
            last_failure = Some((error, failure));
        }
    }

    /// Picks an exit that was not tried yet. Waits only if all are full, and then for any of them.
    async fn pick_exit(
        &self,
        pick_request: &mut PickRequest<'_>,
        attempts: &mut Attempts,
    ) -> Result<PickedNode, ProxyError> {
        loop {
            pick_request.ask = self.pick_context(pick_request.pool, pick_request.regions, attempts);
            // The clients in the queue of the pool may all wait for another region.
            let picked = if let Ok(picked) = pick_next_now(self.worker, pick_request, attempts.nodes()) {
                picked
            } else {
                if self.request.session.is_some() {
                    pick_request.ask.stick = Affinity::Free;
                }
                pick_or_wait(self.worker, self.listener, pick_request, attempts.nodes(), || false).await?
            };

            // A node without a region counts as being near the peer, which says nothing about where its traffic leaves.
            if picked.node().settings().region.is_some() || self.request.destination.exit_region.is_none() {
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

    /// Asks one exit for the destination. A slow one is only given up for another one.
    async fn open_at_exit(
        &self,
        picked: &PickedNode,
        pick_request: &PickRequest<'_>,
        attempts: &Attempts,
        has_fallback: bool,
    ) -> Result<Outbound, ProxyError> {
        let connect = async || {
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
            Ok::<_, ProxyError>(Outbound {
                carrier: connection.setup.carrier,
                ..Outbound::new(connection.stream)
            })
        };

        // Completes after the timeout of the exit, but never if there is no other one to try.
        let give_up = async {
            sleep(picked.pool().settings().exit.timeout).await;
            self.worker.request_health_check(picked.node());
            let may_retry = attempts.has_retry_left(picked.pool());
            let has_alternative =
                has_fallback || (may_retry && attempts.can_switch_node(self.worker, picked, pick_request));
            if !has_alternative {
                pending::<()>().await;
            }
        };

        let mut outbound = connect().await?;
        let opened = tokio::select! {
            opened = outbound.open_tunnel(&picked.pool().settings().exit, self.request) => opened,
            () = give_up => return Err(ProxyError::TIMEOUT),
        };

        match opened {
            // The exit has refused a tunnel, but may forward the plain request, which gets a new connection.
            Ok(Ok(())) if !outbound.is_tunnel => Ok(Outbound {
                is_tunnel: false,
                ..connect().await?
            }),
            Ok(Ok(())) => Ok(outbound),
            Ok(Err(refusal)) => Err(refusal),
            Err(error) => {
                if let Some(times) = self.worker.exits_failed.count_and_take_if_due(sys::now()) {
                    tracing::warn!(node = %picked.node().settings().id, %error, times,
                        "An exit does not work as a proxy. Check `exit` in its pool.");
                }
                self.worker.request_health_check(picked.node());
                Err(ProxyError::EXIT_DOWN)
            }
        }
    }
}
