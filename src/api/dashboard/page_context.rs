//! Everything that a page needs from its request: the shared state, the visitor and the parameters in the URL. Also
//! puts the content of the page into its frame.

use std::net::SocketAddr;

use axum::Extension;
use axum::extract::FromRequestParts;
use axum::extract::rejection::ExtensionRejection;
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use evenkeel_core::sys;
use maud::{Markup, html};

use super::Dashboard;
use super::actions::Action;
use super::format::with_code;
use super::layout::{PageError, PageFrame, ShownHealth, html_response, wrap_in_frame};
use super::query::PageQuery;
use super::time_range::TimeRange;
use super::visitor::{LoginKind, Visitor};
use crate::api::access::UserRole;
use crate::api::operation::Operation;
use crate::api::overview::first_steps::is_empty;
use crate::api::peers::{PeerResponse, all_peers};
use crate::api::requests::ListRequests;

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

    /// Returns a page that the script does not update, such as a form that the reader fills in.
    pub(crate) fn respond_with_static_page(&self, title: &str, content: &Markup) -> Response {
        html_response(StatusCode::OK, wrap_in_frame(&self.frame(false), title, content))
    }

    /// Returns a static page with a heading and a form. An error appears above the form, and sets the status.
    pub(crate) fn respond_with_form(&self, title: &str, error: Option<&PageError>, form: &Markup) -> Response {
        let content = html! {
            h1 { (title) }
            @if let Some(error) = error {
                div.form-error role="alert" {
                    @if error.message.contains('\n') {
                        pre tabindex="0" { (error.message) }
                    } @else {
                        p { strong { (error.message) } }
                    }
                    p { (with_code(&error.hint)) }
                }
            }
            (form)
        };
        let status = error.map_or(StatusCode::OK, |error| error.status);
        html_response(status, wrap_in_frame(&self.frame(false), title, &content))
    }

    /// Returns true if the cluster has a leader, without which nothing can be changed.
    pub(crate) fn can_change(&self) -> bool {
        let handles = &self.dashboard.handles;
        let state = handles.state();
        handles.cluster.is_none() || state.leader_known_anywhere().is_some()
    }

    /// Shows a button for each action that can work now, and that the visitor may perform.
    pub(crate) fn action_buttons(&self, candidates: &[(Action, bool)], subject: &str) -> Markup {
        let actions = Vec::from_iter(
            candidates
                .iter()
                .filter(|(action, works)| *works && self.visitor.may(action.route)),
        );
        html! {
            @if !actions.is_empty() {
                ul.actions aria-label="Actions" {
                    @for (action, _) in actions { li { a.button href=(action.form_path(subject)) { (action.title) } } }
                }
            }
        }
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
        // The users of a site have no login at the APIs of the peers.
        if self.visitor.login == LoginKind::Site {
            return Vec::new();
        }
        let peers = all_peers(&self.dashboard.handles);
        let page = self.uri.path_and_query().map_or("/ui/", |page| page.as_str());
        let others = peers[1..].iter().filter_map(|peer| {
            let address = dashboard_address(peer, &peers[0])?;
            Some((peer.id.as_ref()?.to_string(), format!("{address}{page}")))
        });
        others.collect()
    }

    fn frame(&self, is_live: bool) -> PageFrame {
        let Self { dashboard, visitor, .. } = self;
        let has_nodes = !is_empty(&dashboard.handles);
        let cluster = dashboard.handles.cluster.as_ref();
        let user = visitor.caller.user.as_ref();

        PageFrame {
            cluster: cluster.map(|cluster| cluster.name.to_string()),
            peer: dashboard.handles.id.to_string(),
            user: user.map(|user| (user.to_string(), visitor.caller.role.name())),
            login: visitor.login,
            page_token: visitor.token.to_string(),
            sees_requests: visitor.may(&ListRequests::ROUTE),
            is_admin: visitor.caller.role.includes(UserRole::Admin),
            health: has_nodes.then(|| ShownHealth::from_problems(&dashboard.api.problems.current())),
            other_peers: self.at_other_peers(),
            path: self.uri.path().to_owned(),
            now_ms: self.now_ms,
            is_live,
        }
    }
}

/// Returns the address of a peer's dashboard; `None` if browsers that reach the dashboard of `own` may not reach it.
pub(crate) fn dashboard_address(peer: &PeerResponse, own: &PeerResponse) -> Option<String> {
    let address: Uri = peer.api.as_deref()?.parse().ok()?;
    let scheme = address
        .scheme_str()
        .filter(|scheme| matches!(*scheme, "http" | "https"))?;
    let authority: SocketAddr = address.authority()?.as_str().parse().ok()?;

    let machine = |peer: &PeerResponse| peer.addresses.first().map(|address| address.ip().to_canonical());
    let is_same_machine = machine(peer).is_some() && machine(peer) == machine(own);
    let ip = authority.ip().to_canonical();
    if ip.is_loopback() && !is_same_machine {
        return None;
    }
    Some(format!("{scheme}://{}", SocketAddr::new(ip, authority.port())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::complete;
    use serde_json::json;

    fn peer(address: &str, api: &str) -> PeerResponse {
        complete(&json!({ "addresses": [address], "api": api }))
    }

    #[test]
    fn only_dashboards_that_a_browser_can_reach_are_linked() {
        let own = peer("10.0.0.1:7940", "https://10.0.0.1:8080");
        for (address, api, expected) in [
            ("10.0.0.2:7940", "https://10.0.0.2:8080", Some("https://10.0.0.2:8080")),
            ("10.0.0.2:7940", "http://127.0.0.1:8080", None),
            ("10.0.0.1:7941", "http://127.0.0.1:8081", Some("http://127.0.0.1:8081")),
            ("10.0.0.2:7940", "unix:/run/evenkeel/api.sock", None),
            ("10.0.0.2:7940", "javascript://127.0.0.1:8080", None),
            ("10.0.0.2:7940", "", None),
        ] {
            assert_eq!(
                dashboard_address(&peer(address, api), &own).as_deref(),
                expected,
                "{api}"
            );
        }
    }
}
