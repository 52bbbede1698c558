//! The fields that routes add to a message head and remove from it.

use evenkeel_core::model::{Actions, FieldChanges, FieldValue, Route, SecurityHeaders};
use evenkeel_core::route::{RouteDecision, render};

use super::{HttpRequestFacts, RoutingResult};
use crate::http::fields::eq_ignore_case_and_separator;
use crate::http::head_writer::HeadWriter;
use crate::http::message::RequestHead;
use crate::listen::OpenListener;
use crate::settings::HttpSettings;

/// The changes that routes make to the fields of a message head, in order. A later route overrides the fields that an
/// earlier one set.
pub(crate) struct FieldEdits<'a> {
    decision: &'a RouteDecision,
    changes_of: fn(&Actions) -> &FieldChanges,
    facts: HttpRequestFacts<'a>,
    /// Values of `Set-Cookie` fields that are always added.
    cookies: [&'a [Vec<u8>]; 2],
    /// Security headers to add unless a route changes them, and true if the client uses TLS.
    security_headers: (SecurityHeaders, bool),
}

const NO_COOKIES: [&[Vec<u8>]; 2] = [&[], &[]];
const NO_SECURITY_HEADERS: (SecurityHeaders, bool) = (SecurityHeaders::Off, false);

impl RoutingResult {
    /// Returns the changes to the request fields, or `None` if there are none.
    pub(crate) fn request_edits<'a>(
        &'a self,
        listener: &'a OpenListener,
        request: &'a RequestHead,
    ) -> Option<FieldEdits<'a>> {
        self.edits_request.then(|| FieldEdits {
            decision: &self.decision,
            changes_of: |then| &then.request_fields,
            facts: self.facts(listener, request),
            cookies: NO_COOKIES,
            security_headers: NO_SECURITY_HEADERS,
        })
    }

    /// Returns the changes to the fields of a local reply. Unlike those of [`Self::response_edits`], they include the
    /// security headers, which a local reply does not have yet.
    pub(crate) fn local_reply_edits<'a>(
        &'a self,
        listener: &'a OpenListener,
        request: &'a RequestHead,
        settings: &HttpSettings,
    ) -> Option<FieldEdits<'a>> {
        let security_headers = self.security_headers(settings);
        if security_headers == SecurityHeaders::Off {
            return self.response_edits(listener, request);
        }

        Some(FieldEdits {
            decision: &self.decision,
            changes_of: |then| &then.answer_fields,
            facts: self.facts(listener, request),
            cookies: self.cookies(),
            security_headers: (security_headers, self.scheme(listener).is_secure()),
        })
    }

    /// Returns the changes to the response fields, or `None` if there are none.
    pub(crate) fn response_edits<'a>(
        &'a self,
        listener: &'a OpenListener,
        request: &'a RequestHead,
    ) -> Option<FieldEdits<'a>> {
        (self.edits_response || self.cookies() != NO_COOKIES).then(|| FieldEdits {
            decision: &self.decision,
            changes_of: |then| &then.answer_fields,
            facts: self.facts(listener, request),
            cookies: self.cookies(),
            security_headers: NO_SECURITY_HEADERS,
        })
    }

    /// Returns the cookies that authorization servers and this peer set.
    fn cookies(&self) -> [&[Vec<u8>]; 2] {
        [&self.authorization_cookies, self.cookie.as_slice()]
    }
}

impl FieldEdits<'_> {
    /// Returns true if routes remove fields with this name.
    pub(crate) fn removes(&self, name: &[u8]) -> bool {
        self.decision
            .routes()
            .any(|route| removes_field((self.changes_of)(&route.then), name))
    }

    /// Writes the fields that routes add to a message head.
    pub(crate) fn write_added_fields(&self, out: &mut HeadWriter<'_>) {
        if self.cookies != NO_COOKIES {
            for cookie in self.cookies.into_iter().flatten() {
                out.field(b"Set-Cookie", cookie);
            }
            // A shared cache could send the cookies of this response to every client.
            out.field(b"Cache-Control", b"private");
        }

        let (security_headers, over_tls) = self.security_headers;
        for (name, value) in security_headers.fields(over_tls) {
            if !self.removes(name.as_bytes()) {
                out.field(name.as_bytes(), value.as_bytes());
            }
        }

        for route in self.decision.routes() {
            let changes = (self.changes_of)(&route.then);
            for FieldValue { name, value } in changes.set.iter().chain(&changes.add) {
                if !self.is_removed_after(route, name.as_bytes()) {
                    out.field_with(name.as_bytes(), |out| render(value, &self.facts, &route.name, out));
                }
            }
        }
    }

    /// Returns true if a later route than this one removes or replaces fields with this name.
    fn is_removed_after(&self, route: &Route, name: &[u8]) -> bool {
        let routes = self.decision.routes();
        let mut later = routes.skip_while(|other| other.name != route.name).skip(1);
        later.any(|other| removes_field((self.changes_of)(&other.then), name))
    }
}

fn removes_field(changes: &FieldChanges, name: &[u8]) -> bool {
    let removed = changes.remove.iter().map(|field| field.as_str().as_bytes());
    let replaced = changes.set.iter().map(|field| field.name.as_bytes());
    removed
        .chain(replaced)
        .any(|changed| eq_ignore_case_and_separator(changed, name))
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Conditions, Route};
    use evenkeel_core::route::Table;
    use evenkeel_core::sys::Rng;

    use super::*;
    use crate::http::local_reply::LocalReply;
    use crate::http::status_reply::StatusReply;
    use crate::listen;
    use crate::settings::{ListenerSettings, Protocol};

    #[test]
    fn a_route_can_replace_the_allow_field_of_a_local_reply() {
        let settings = ListenerSettings {
            name: "web".parse().unwrap(),
            address: "127.0.0.1:0".parse().unwrap(),
            pool: "web".parse().unwrap(),
            connections_max: 10,
            connections_per_client_max: None,
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
            protocol: Protocol::Http(HttpSettings::default()),
            access_log: None,
            tls: None,
        };
        let listeners = listen::bind(&[settings], 1, &[]).unwrap();
        let allow = FieldValue {
            name: "Allow".into(),
            value: "GET".parse().unwrap(),
        };
        let answer_fields = FieldChanges {
            set: vec![allow],
            ..FieldChanges::default()
        };
        let route = Route {
            name: "read-only".parse().unwrap(),
            site: None,
            priority: Route::PRIORITY_DEFAULT,
            enabled: true,
            when: Conditions::default(),
            then: Actions {
                answer_fields,
                ..Actions::default()
            },
        };
        let request = RequestHead {
            target: b"/".to_vec(),
            ..RequestHead::default()
        };
        let routed = RoutingResult::default();
        let facts = routed.facts(&listeners[0], &request);
        let decision = Table::of(&[route]).find(&facts, &mut Rng::from_seed(1)).decision();
        let edits = FieldEdits {
            decision: &decision,
            changes_of: |then| &then.answer_fields,
            facts,
            cookies: NO_COOKIES,
            security_headers: NO_SECURITY_HEADERS,
        };
        for (edits, allowed) in [
            (None, "Allow: GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS"),
            (Some(&edits), "Allow: GET"),
        ] {
            let reply = LocalReply::Status(StatusReply::for_blocked_request(405));
            let message = reply.encode(&request, true, &crate::ErrorPages::default(), None, "", edits);
            let written = String::from_utf8_lossy(message.head());
            let lines: Vec<&str> = written.lines().filter(|line| line.starts_with("Allow: ")).collect();
            assert_eq!(lines, [allowed]);
        }
    }
}
