//! Everything that a page needs from its request: the shared state, the visitor and the parameters in the URL. Also
//! puts the content of the page into its frame.

use axum::Extension;
use axum::extract::FromRequestParts;
use axum::extract::rejection::ExtensionRejection;
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use evenkeel_cluster::gossip::leader_known_elsewhere;
use evenkeel_core::sys;
use maud::{Markup, html};

use super::Dashboard;
use super::layout::{PageFrame, html_response, wrap_in_frame};
use super::peers::dashboard_address;
use super::query::PageQuery;
use super::time_range::TimeRange;
use super::visitor::Visitor;
use crate::api::health::report::health_status;
use crate::api::overview::first_steps::is_empty;

/// The request for a page.
#[derive(Clone)]
pub(crate) struct PageContext {
    pub(crate) dashboard: Dashboard,
    pub(crate) visitor: Visitor,
    pub(crate) query: PageQuery,
    /// Time of the request in milliseconds since 1970.
    pub(crate) now_ms: u64,
    uri: Uri,
}

impl FromRequestParts<Dashboard> for PageContext {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, dashboard: &Dashboard) -> Result<Self, ExtensionRejection> {
        let Extension(visitor) = Extension::from_request_parts(parts, dashboard).await?;
        Ok(Self {
            dashboard: dashboard.clone(),
            visitor,
            query: PageQuery::from_uri(&parts.uri),
            now_ms: sys::wall_now_ms(),
            uri: parts.uri.clone(),
        })
    }
}

impl PageContext {
    /// Returns the path of the page, without its parameters.
    pub(crate) fn path(&self) -> &str {
        self.uri.path()
    }

    /// Returns the period that the page covers.
    pub(crate) fn range(&self) -> TimeRange {
        TimeRange::from_query(&self.query, self.now_ms)
    }

    /// Returns a page that updates itself.
    pub(crate) fn respond_with_live_page(&self, title: &str, content: &Markup) -> Response {
        html_response(StatusCode::OK, wrap_in_frame(&self.frame(true), title, content))
    }

    /// Returns a page that stays as it is, because the reader fills in a form.
    pub(crate) fn respond_with_static_page(&self, title: &str, content: &Markup) -> Response {
        html_response(StatusCode::OK, wrap_in_frame(&self.frame(false), title, content))
    }

    /// Returns true if the cluster has a leader, without which nothing can be changed.
    pub(crate) fn can_change(&self) -> bool {
        let (handles, state) = (&self.dashboard.handles, self.dashboard.handles.state());
        handles.cluster.is_none() || state.leader().or(leader_known_elsewhere(&state.peers)).is_some()
    }

    /// Says that a page shows the settings of one peer, and links to the same page at the others.
    pub(crate) fn own_settings_notice(&self) -> Markup {
        html! {
            p.quiet {
                "Each peer has its own, in its settings file. These are those of " b { (self.dashboard.handles.id) } "."
                @for (at, (peer, address)) in self.at_other_peers().iter().enumerate() {
                    (if at == 0 { " Other peers: " } else { ", " }) a href=(address) { (peer) }
                }
            }
        }
    }

    /// Returns the other peers whose dashboard may be reachable, each with the address of this page there.
    fn at_other_peers(&self) -> Vec<(String, String)> {
        let peers = self.dashboard.peers();
        let own = peers.iter().find(|peer| peer.this).cloned().unwrap_or_default();
        let page = self.uri.path_and_query().map_or("/ui/", |page| page.as_str());
        let others = peers.iter().filter(|peer| !peer.this).filter_map(|peer| {
            let address = dashboard_address(peer, &own)?;
            Some((peer.id.clone()?, format!("{address}{page}")))
        });
        others.collect()
    }

    fn frame(&self, is_live: bool) -> PageFrame {
        let Self { dashboard, visitor, now_ms, uri, .. } = self;
        let has_nodes = !is_empty(&dashboard.handles);
        PageFrame {
            cluster: dashboard.handles.cluster.as_ref().map(|cluster| cluster.name.to_string()),
            peer: dashboard.handles.id.to_string(),
            user: visitor.caller.user.as_ref().map(|user| (user.to_string(), visitor.caller.role.name())),
            logout_token: visitor.has_session.then(|| visitor.token.to_string()),
            health: has_nodes.then(|| health_status(&dashboard.problems.current())),
            other_peers: self.at_other_peers(),
            path: uri.path().to_owned(),
            now_ms: *now_ms,
            is_live,
        }
    }
}
