//! The requests that workers pass to the dashboard of their process.

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

/// The queue of the dashboard; empty while the peer has no API.
pub type DashboardQueue = Arc<ArcSwapOption<mpsc::Sender<DashboardRequest>>>;

/// A request for the dashboard.
#[derive(Debug)]
pub struct DashboardRequest {
    /// The request with its whole body.
    pub request: http::Request<Vec<u8>>,
    /// The user who has passed the login of the site.
    pub user: DashboardUser,
    /// Receives the whole response.
    pub reply: oneshot::Sender<http::Response<Bytes>>,
}

/// A user who may see the dashboard.
#[derive(Clone, Debug)]
pub struct DashboardUser {
    /// The name of the user.
    pub name: String,
    /// The highest role of the user.
    pub role: DashboardRole,
    /// A token for the forms of this user, which is the same at all peers.
    pub token: String,
    /// The address of the browser.
    pub client: IpAddr,
}

/// The role of a user in the dashboard.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[expect(missing_docs, reason = "these are the roles of the API")]
pub enum DashboardRole {
    Admin,
    Operator,
    Viewer,
}
