//! The context of a test of a node: the addresses to which it may connect, and the TLS settings for its connections.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use evenkeel_cluster::guard::ConnectionGuard;
use evenkeel_core::model::{Host, NodeId, Transport};
use evenkeel_core::sys;
use evenkeel_core::tls::{InnerProtocol, NodeTls};
use evenkeel_driver::{MeasurementRequest, MeasurementResult};

use crate::speed_test::address::{AddressOrigin, AllowedTargets, reaches_listener};
use crate::speed_test::connect::TlsParameters;

/// The future that a [`ContainerMeasurer`] function returns.
pub type MeasurementFuture = Pin<Box<dyn Future<Output = Result<MeasurementResult, String>> + Send>>;

/// A function that measures from inside the container of a node, on a peer that has access to the container.
pub type ContainerMeasurer = dyn Fn(NodeId, MeasurementRequest) -> MeasurementFuture + Send + Sync;

/// The data that a speed test of a node needs besides its plan.
#[derive(Clone)]
pub(crate) struct NodeTestContext {
    /// TLS settings for connections to nodes.
    pub tls: Arc<NodeTls>,
    /// Addresses that speed tests may reach beyond the public internet.
    pub allowed: Arc<AllowedTargets>,
    /// The limits that `carry_to` sets.
    pub guard: ConnectionGuard,
    /// Addresses at which this peer listens.
    pub own: Vec<SocketAddr>,
    /// Function that measures from inside the container of a node.
    pub inside: Arc<ContainerMeasurer>,
}

impl NodeTestContext {
    /// Checks that the speed test may connect to this address.
    pub(super) fn check_address(&self, address: SocketAddr, purpose: AddressOrigin) -> Result<(), String> {
        let is_own = |target| {
            self.own
                .iter()
                .any(|own| reaches_listener(target, *own, sys::is_local_address))
        };
        self.allowed
            .check_address(address, purpose, is_own)
            .map_err(|refused| refused.to_string())?;

        if purpose == AddressOrigin::Node {
            // The guard has seen the nodes before the test began.
            return Ok(());
        }
        self.allowed.check_with_guard(address, &self.guard)
    }

    /// Returns the TLS parameters for a connection to this host; `None`: without TLS.
    pub(super) fn tls_for_host(&self, transport: &Transport, host: &Host) -> Result<Option<TlsParameters>, String> {
        self.tls
            .of(transport, InnerProtocol::Http, host)
            .map_err(|error| error.to_string())
    }
}
