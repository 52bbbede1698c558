//! The destination of a request or connection, determined by its route or its listener.

use std::borrow::Cow;

use evenkeel_core::model::{
    Cidr, Fallback, FinalAction, FixedResponse, Forward, ForwardTarget, PoolName, Redirect, RegionChoice, RegionName,
    StaticFiles,
};
use evenkeel_core::view::{PickContext, PickRequest, PreferredNode, View};

/// The action for a request.
#[derive(Clone, Debug)]
pub(crate) enum RouteAction<'r> {
    /// Forward the request to a node.
    Forward(UpstreamTarget<'r>),
    /// Redirect the client.
    Redirect(&'r Redirect),
    /// Send a fixed response.
    Answer(&'r FixedResponse),
    /// Serve a file.
    Files(&'r StaticFiles),
    /// Reject the request with this status.
    Refuse(u16),
    /// Connect the client of a proxy listener without an exit, also to these addresses that are not public.
    Direct(&'r [Cidr]),
}

/// The pool to which a request is forwarded, and the nodes and regions that its route selects there.
#[derive(Clone, Debug)]
pub(crate) struct UpstreamTarget<'r> {
    pub(crate) pool: Cow<'r, PoolName>,
    pub(crate) node: Option<PreferredNode<'r>>,
    pub(crate) regions: Option<&'r RegionChoice>,
    /// The pool that gets the request if this one fails.
    pub(crate) fallback: Option<&'r Fallback>,
    /// True if the node gets the TLS connection of the client as it is.
    pub(crate) is_passthrough: bool,
}

impl<'r> UpstreamTarget<'r> {
    pub(crate) fn new(pool: &'r PoolName) -> Self {
        Self {
            pool: Cow::Borrowed(pool),
            node: None,
            regions: None,
            fallback: None,
            is_passthrough: false,
        }
    }

    /// Returns the target of a route that forwards. Returns `None` if its node no longer exists.
    fn from_forward(forward: &'r Forward, view: &View) -> Option<Self> {
        let fallback = forward.fallback.as_ref();
        let is_passthrough = forward.passthrough;

        match &forward.to {
            ForwardTarget::Pool(pool) => Some(Self {
                regions: forward.regions.as_ref(),
                fallback,
                is_passthrough,
                ..Self::new(pool)
            }),
            ForwardTarget::Node { node, strict } => {
                let (pool, _) = view.node(node)?;
                Some(Self {
                    pool: Cow::Owned(pool.settings().name.clone()),
                    node: Some(PreferredNode {
                        id: node,
                        strict: *strict,
                    }),
                    regions: None,
                    fallback,
                    is_passthrough,
                })
            }
        }
    }

    /// Returns the pools that may get the request: first that of this target, then that of the fallback.
    pub(crate) fn pools(&self) -> impl Iterator<Item = &PoolName> {
        std::iter::once(&*self.pool).chain(self.fallback.map(|fallback| &fallback.pool))
    }

    /// Returns true if the nodes that may get the request are checked as PostgreSQL servers.
    pub(crate) fn leads_to_postgres(&self, view: &View) -> bool {
        self.pools()
            .filter_map(|name| view.pool(name))
            .any(|pool| pool.settings().checks.postgres().is_some())
    }

    /// Returns the parameters to pick a node for a request to this target.
    pub(crate) fn pick_request<'w>(
        &'w self,
        ask: PickContext,
        client_region: Option<&'w RegionName>,
    ) -> PickRequest<'w> {
        PickRequest {
            pool: &self.pool,
            node: self.node,
            client_region,
            regions: self.regions,
            role: None,
            ask,
        }
    }
}

impl<'r> RouteAction<'r> {
    /// Returns the action for a request whose routes end with `end`. `pool` is the pool of the listener. Returns `None`
    /// if the node of the route no longer exists.
    pub(crate) fn from_route_end(end: Option<&'r FinalAction>, pool: &'r PoolName, view: &View) -> Option<Self> {
        let action = match end {
            None if pool.is_none() => Self::Refuse(404),
            None => Self::Forward(UpstreamTarget::new(pool)),
            Some(FinalAction::Forward(forward)) => Self::Forward(UpstreamTarget::from_forward(forward, view)?),
            Some(FinalAction::Redirect(redirect)) => Self::Redirect(redirect),
            Some(FinalAction::Answer(response)) => Self::Answer(response),
            Some(FinalAction::Files(files)) => Self::Files(files),
            Some(FinalAction::Refuse(status)) => Self::Refuse(*status),
            Some(FinalAction::Direct(allowed)) => Self::Direct(allowed),
        };
        Some(action)
    }
}
