//! The input of the methods of a driver.

use std::collections::BTreeMap;

use evenkeel_core::model::{IdError, NodeAddress, NodeId, PlanId, PoolName, RegionName, ServerId};
use evenkeel_driver::{Effect, EffectServer};

use super::DriverError;

/// The node and the servers that a call of a [`NodeDriver`](super::NodeDriver) is about.
///
/// # Examples
///
/// A unit test creates a step, and passes it to a method of its driver:
///
/// ```no_run
/// use evenkeel::{DriverServer, DriverStep};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut step = DriverStep::new("web-1", "web", "eu")?;
/// step.address = Some("10.0.1.10:8000".parse()?);
/// step.to = Some(DriverServer::new("host-b", "10.0.1.11")?);
/// # drop(step);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct DriverStep {
    /// Id of the node. In a probe before a start, the node has no id yet, and this is `starting`.
    pub node: NodeId,
    /// Pool of the node.
    pub pool: PoolName,
    /// Region of the node, which need not be the region of this peer.
    pub region: RegionName,
    /// Address of the node before the plan; `None` if the plan starts the node.
    pub address: Option<NodeAddress>,
    /// Server of the node before the plan; `None` if the node had none.
    pub from: Option<DriverServer>,
    /// New server of the node; `None` if the plan stops the node, or starts it in a region without servers.
    pub to: Option<DriverServer>,
    /// Id of the plan. All its steps except probes share it, so it can be part of an idempotency key.
    pub plan: PlanId,
    /// Term of the leader that orders the step. Later leaders have higher terms, so it can be a fencing token.
    pub term: u64,
    /// True if the step may be partly done, because it has failed before, or because the peer restarted during it.
    pub is_repeated: bool,
}

/// A `[[server]]` of the catalog, as a [`DriverStep`] names it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct DriverServer {
    /// Id of the server.
    pub id: ServerId,
    /// Host name or IP address of the server, with a port if the catalog has one.
    pub address: String,
    /// Labels of the server. They may contain any characters, so never put them into a command line for a shell.
    pub labels: BTreeMap<String, String>,
}

impl DriverStep {
    /// Creates a step for a test: the first attempt in plan `i1` and term 1, without an address and without servers.
    ///
    /// # Errors
    ///
    /// Fails if an argument is not a valid name.
    pub fn new(node: &str, pool: &str, region: &str) -> Result<Self, IdError> {
        Ok(Self {
            node: node.parse()?,
            pool: pool.parse()?,
            region: region.parse()?,
            address: None,
            from: None,
            to: None,
            plan: PlanId::of_revision(1),
            term: 1,
            is_repeated: false,
        })
    }

    pub(super) fn from_effect(effect: Effect) -> Result<Self, DriverError> {
        Ok(Self {
            node: effect.node.id,
            pool: effect.node.pool,
            region: effect.node.region,
            address: effect
                .node
                .address
                .as_deref()
                .map(str::parse::<NodeAddress>)
                .transpose()?,
            from: effect.from.map(DriverServer::from_effect_server),
            to: effect.to.map(DriverServer::from_effect_server),
            plan: effect.plan_id,
            term: effect.term.get(),
            is_repeated: effect.again,
        })
    }
}

impl DriverServer {
    /// Creates a server without labels, for a test.
    ///
    /// # Errors
    ///
    /// Fails if `id` is not a valid name.
    pub fn new(id: &str, address: impl Into<String>) -> Result<Self, IdError> {
        Ok(Self {
            id: id.parse()?,
            address: address.into(),
            labels: BTreeMap::new(),
        })
    }

    fn from_effect_server(server: EffectServer) -> Self {
        let labels = server.labels.iter();
        Self {
            id: server.id,
            address: server.address,
            labels: labels
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
        }
    }
}
