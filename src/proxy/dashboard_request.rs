//! The requests that workers pass to the dashboard of their process.

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::site_api_request::SiteApiRequest;

/// The queues of the dashboard; empty while the peer has no API.
pub type DashboardQueue = Arc<ArcSwapOption<DashboardSenders>>;

/// Pages and the API have separate queues, so that programs cannot keep pages waiting.
#[derive(Debug)]
pub struct DashboardSenders {
    /// Takes the requests of users who have logged in.
    pub pages: mpsc::Sender<DashboardRequest>,
    /// Takes the requests for the API, whose senders are not known yet.
    pub api: mpsc::Sender<SiteApiRequest>,
}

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
    /// True if the route that serves the request has `edit`. Editing also needs the role of an admin.
    pub may_edit: bool,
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
