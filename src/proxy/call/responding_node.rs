//! Tells a program which node has responded.

use std::net::SocketAddr;
use std::sync::Arc;

use evenkeel_core::model::{NodeId, RegionName};
use evenkeel_core::view::NodeView;

use super::pick::direct_address;

/// The node that has sent a response.
///
/// It is in the extensions of each response of a node, also in those of a `tonic::Response`. After a retry, it names
/// the last node. Keeping it does not delay a drain.
///
/// # Examples
///
/// ```no_run
/// # async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
/// let request = http::Request::get("/items").body(String::new())?;
/// let response = peer.pool("stock").http().send(request).await?;
///
/// if let Some(node) = response.extensions().get::<evenkeel::RespondingNode>() {
///     println!("{} from {}", response.status(), node.id());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct RespondingNode(Arc<ResponderFacts>);

#[derive(Debug, Eq, PartialEq)]
struct ResponderFacts {
    id: NodeId,
    address: Option<SocketAddr>,
    region: Option<RegionName>,
}

impl RespondingNode {
    pub(super) fn new(node: &NodeView) -> Self {
        Self(Arc::new(ResponderFacts {
            id: node.settings().id.clone(),
            address: direct_address(node),
            region: node.settings().region.clone(),
        }))
    }

    /// Returns the id of the node, as `evenkeel nodes` shows it.
    pub fn id(&self) -> &NodeId {
        &self.0.id
    }

    /// Returns the address of the node; `None`: it is in another private region or on a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        self.0.address
    }

    /// Returns the region of the node; `None`: its settings name none.
    pub fn region(&self) -> Option<&RegionName> {
        self.0.region.as_ref()
    }
}
