//! The properties of a request that affect which node of a pool it gets: the address and region of the client, and its
//! session.

use evenkeel_core::balance::pace::{WaitRule, Work};
use evenkeel_core::model::{RegionName, RequestKind};
use evenkeel_core::sys;
use evenkeel_core::view::{Affinity, PickContext, PickRequest, PickedNode};

use super::client_connection::ConnectionContext;
use super::exchange::Exchange;
use super::message::{Method, RequestHead};
use super::routing::RoutingContext;
use crate::listener_counters::increment;
use crate::sticky::{self, SessionCookie};
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

/// The properties of a request that affect which node of a pool is picked.
pub(super) struct PickInputs {
    pub(super) ask: PickContext,
    /// Region of the client, if the pool has regions and the region is known.
    region: Option<RegionName>,
    /// Session cookie of the client.
    cookie: Option<SessionCookie>,
    has_sessions: bool,
}

/// Describes a request for the pace of nodes. `accept` is its header of that name; `has_sessions`: its pool has any.
pub(crate) fn describe_work(method: &Method, target: &[u8], accept: Option<&[u8]>, has_sessions: bool) -> Work {
    let wait_rule = if accept.is_some_and(|types| types.starts_with(b"text/event-stream")) {
        WaitRule::Never
    } else if has_sessions {
        WaitRule::InOverload
    } else {
        WaitRule::Always
    };
    Work {
        wait_rule,
        ..Work::new(RequestKind::of(method.as_bytes(), target), method.is_read())
    }
}

impl PickInputs {
    /// Determines the properties of the request of `exchange` that matter to the pool of `target`.
    pub(super) fn from_request(
        context: &ConnectionContext<'_>,
        exchange: &Exchange,
        target: &UpstreamTarget<'_>,
    ) -> Self {
        let ConnectionContext {
            worker,
            settings,
            origin,
            ..
        } = context;
        let Exchange {
            request, routed, began, ..
        } = exchange;
        let client = routed.client;

        worker.with_view(|view| {
            let Some(pool) = view.pool(&target.pool) else {
                return Self {
                    ask: PickContext::of(client, *began),
                    region: None,
                    cookie: None,
                    has_sessions: false,
                };
            };

            let region = if pool.has_regions() {
                let routing = RoutingContext {
                    view,
                    settings,
                    origin: *origin,
                    geo: &worker.shared.geo,
                };
                routed.region(routing, request).cloned()
            } else {
                None
            };

            let hash = sticky::strategy_hash(request, pool.settings());
            let (stick, cookie) = if pool.settings().sticky.is_some() {
                let keys = worker.shared.cookie_keys.load();
                let now_s = sys::wall_now_ms() / 1_000;
                sticky::session_affinity(request, client, pool, target.regions, view, &keys, now_s)
            } else {
                (Affinity::Free, None)
            };

            Self {
                ask: PickContext {
                    hash,
                    stick,
                    ..PickContext::of(client, *began)
                },
                region,
                cookie,
                has_sessions: pool.settings().sticky.is_some(),
            }
        })
    }

    /// Adds the request itself, for a pool that serves it and not only a copy or a check of it.
    pub(super) fn with_work(mut self, request: &RequestHead) -> Self {
        if !request.upgrade {
            let accept = request.fields.first_value(b"accept");
            self.ask.work = Some(describe_work(
                &request.method,
                &request.target,
                accept,
                self.has_sessions,
            ));
        }
        self
    }

    pub(super) fn pick_request<'w>(&'w self, target: &'w UpstreamTarget<'_>) -> PickRequest<'w> {
        target.pick_request(self.ask, self.region.as_ref())
    }

    /// Counts whether a session stayed on the node that its cookie names.
    pub(super) fn count_kept_or_moved_session(&self, picked: &PickedNode) {
        if let Affinity::Node(home) = self.ask.stick {
            let live = &picked.pool().live;
            if picked.node().key == home {
                increment(&live.sessions_kept);
            } else {
                increment(&live.sessions_moved);
            }
        }
    }

    /// Returns the cookie that keeps the session on this node, if the client needs a new one.
    pub(super) fn new_session_cookie(&self, worker: &Worker, picked: &PickedNode, is_secure: bool) -> Option<Vec<u8>> {
        let pool = picked.pool();
        pool.settings().sticky.as_ref()?;
        if picked.is_sample() {
            return None;
        }

        // The hash of the session key determines the node. A cookie would take precedence over it, even for the next
        // session of this client.
        if matches!(self.ask.stick, Affinity::Key(_)) {
            return None;
        }

        let now_s = sys::wall_now_ms() / 1_000;
        let keys = worker.shared.cookie_keys.load();
        let cookie = self.cookie.as_ref();
        worker.with_view(|view| sticky::new_session_cookie(pool, picked.node(), cookie, view, &keys, now_s, is_secure))
    }
}
