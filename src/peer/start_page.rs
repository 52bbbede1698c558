//! Requests the start page of a site from its nodes, which shows errors that a TCP check cannot see.

use std::sync::Arc;

use evenkeel_control::health::{ManualCheckReport, ManualChecker, NodeFilter};
use evenkeel_core::model::{HostHeaderSource, HttpCheck, ListenerName, Pool, Route};
use evenkeel_core::view::View;

use super::handles::Handles;

impl Handles {
    /// Sends `GET /` from this peer to the matching nodes of a pool. Sends nothing unless the pool gets HTTP requests,
    /// because other servers may count such a request against this peer.
    pub(crate) async fn request_start_page(&self, pool: &Pool, filter: &NodeFilter) -> ManualCheckReport {
        let view = self.view.load();
        let Some(page) = self.start_page(&view, pool) else {
            return ManualCheckReport::default();
        };
        ManualChecker::new(self.checker.clone())
            .request_page(&view, filter, &page)
            .await
    }

    /// Returns the request as a visitor's would arrive at a node; `None` if no HTTP listener leads to the pool.
    fn start_page(&self, view: &View, pool: &Pool) -> Option<HttpCheck> {
        let listeners = self.listeners.now();
        let for_http = || {
            listeners
                .iter()
                .filter(|listener| matches!(listener.protocol, "http" | "https"))
        };
        let is_for_http = |name: &ListenerName| for_http().any(|listener| listener.name == *name);

        let sends_requests = |route: &&Route| {
            // Routes without these conditions also match TCP connections.
            let needs_request = route.site.is_some() || !route.when.hosts.is_empty() || !route.when.paths.is_empty();
            let has_http_listener = match &route.when.listeners[..] {
                [] => route.when.server_names.is_empty() && for_http().next().is_some(),
                names => names.iter().any(is_for_http),
            };
            route.then.destination_pool() == Some(&pool.name)
                && !route.then.is_passthrough()
                && (needs_request || has_http_listener)
        };
        let routes = view.routes().entries().iter().map(|entry| &entry.route);
        let routes: Vec<&Route> = routes.filter(sends_requests).collect();
        if routes.is_empty() && !for_http().any(|listener| listener.pool == pool.name) {
            return None;
        }

        let mut hosts = routes.iter().flat_map(|route| &route.when.hosts);
        let host = hosts.find(|host| !host.as_str().contains('*'));
        Some(HttpCheck {
            host: host
                .filter(|_| pool.host_sent == HostHeaderSource::Client)
                .map(|host| Arc::from(host.as_str())),
            // Otherwise many applications only redirect to HTTPS, before any of their own code runs.
            forwarded_proto: Some("https"),
            ..HttpCheck::of("/")
        })
    }
}
