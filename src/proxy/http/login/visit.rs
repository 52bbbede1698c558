//! The properties of a request that matter for its login.

use std::net::IpAddr;

use evenkeel_core::login::Logins;
use evenkeel_core::route::query::{decode_form_value, parameter_values};

use crate::http::client_connection::ConnectionContext;
use crate::http::exchange::Exchange;
use crate::http::message::{Method, RequestHead};
use crate::worker::Worker;

/// Beginning of the paths at which logins are finished or ended, on every host.
pub(super) const OWN_PATHS: &str = "/.evenkeel/";
/// Maximum length of a path to which a browser returns. It has to fit into a cookie.
const RETURN_PATH_BYTES_MAX: usize = 2_048;

/// A request to a site with a login.
pub(super) struct Visit<'a> {
    pub(super) worker: &'a Worker,
    pub(super) request: &'a RequestHead,
    pub(super) client: IpAddr,
    /// True if the client uses HTTPS.
    pub(super) is_secure: bool,
}

impl<'a> Visit<'a> {
    pub(super) fn new(context: &ConnectionContext<'a>, Exchange { request, routed, .. }: &'a Exchange) -> Self {
        let is_secure = routed.scheme(context.listener).is_secure();
        Self {
            worker: context.worker,
            request,
            client: routed.client,
            is_secure,
        }
    }

    pub(super) fn logins(&self) -> &'a Logins {
        &self.worker.shared.logins
    }

    pub(super) fn field(&self, name: &str) -> Option<&'a [u8]> {
        self.request.fields.first_value(name.as_bytes())
    }

    /// Returns true if a person sees the response. A navigation that a service worker passes on has another mode, and
    /// still asks for HTML.
    pub(super) fn wants_page(&self) -> bool {
        self.field("accept")
            .is_some_and(|types| types.starts_with(b"text/html"))
            || self.field("sec-fetch-mode").is_some_and(|mode| mode == b"navigate")
    }

    /// Returns true if a browser loads a page, which it can do again after a login.
    pub(super) fn is_page_load(&self) -> bool {
        self.request.method == Method::Get && self.wants_page()
    }

    /// Returns the HTTPS URL of a path at the host of the request. No path can make it lead to another host.
    pub(super) fn url_of(&self, path: &str) -> String {
        format!("https://{}{path}", String::from_utf8_lossy(&self.request.authority))
    }

    /// Returns the path and query to which the browser returns after its login.
    pub(super) fn return_path(&self) -> &'a str {
        let is_usable = |path: &&str| path.starts_with('/') && path.len() <= RETURN_PATH_BYTES_MAX;
        std::str::from_utf8(&self.request.target)
            .ok()
            .filter(is_usable)
            .unwrap_or("/")
    }
}

/// Returns the value of a parameter in a query or a form.
pub(super) fn form_value(form: &[u8], name: &str) -> Option<String> {
    let encoded = parameter_values(form, name.as_bytes()).next()?;
    String::from_utf8(decode_form_value(encoded).into_owned()).ok()
}
