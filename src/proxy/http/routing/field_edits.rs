//! The fields that routes add to a message head and remove from it.

use evenkeel_core::model::{FieldChanges, FieldValue, RemovedField, Route, SecurityHeaders};
use evenkeel_core::route::{RouteDecision, lacks_value, render, render_for_cache};

use super::{HttpRequestFacts, RoutingResult};
use crate::http::fields::{Fields, eq_ignore_case_and_separator};
use crate::http::head_writer::HeadWriter;
use crate::http::message::{HttpVersion, RequestHead};
use crate::listen::OpenListener;
use crate::settings::HttpSettings;

/// The changes that routes make to the fields of a message head, in order. A later route overrides the fields that an
/// earlier one set.
pub(crate) struct FieldEdits<'a> {
    decision: &'a RouteDecision,
    head: EditedHead,
    facts: HttpRequestFacts<'a>,
    /// Values of `Set-Cookie` fields that are always added.
    cookies: [&'a [Vec<u8>]; 2],
    /// Security headers to add unless a route changes them, and true if the client uses TLS.
    security_headers: (SecurityHeaders, bool),
}

/// The kind of head that is changed.
#[derive(Clone, Copy)]
enum EditedHead {
    Request,
    Success,
    Error,
}

impl EditedHead {
    fn from_status(status: u16) -> Self {
        if status < 400 { Self::Success } else { Self::Error }
    }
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
            head: EditedHead::Request,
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
        status: u16,
    ) -> Option<FieldEdits<'a>> {
        let security_headers = self.security_headers(settings);
        if security_headers == SecurityHeaders::Off {
            return self.response_edits(listener, request, status);
        }

        Some(FieldEdits {
            decision: &self.decision,
            head: EditedHead::from_status(status),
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
        status: u16,
    ) -> Option<FieldEdits<'a>> {
        (self.edits_response || self.cookies() != NO_COOKIES).then(|| FieldEdits {
            decision: &self.decision,
            head: EditedHead::from_status(status),
            facts: self.facts(listener, request),
            cookies: self.cookies(),
            security_headers: NO_SECURITY_HEADERS,
        })
    }

    /// Returns the fields that routes add to a response with this status.
    pub(crate) fn added_response_fields(&self, listener: &OpenListener, request: &RequestHead, status: u16) -> Fields {
        let edits = FieldEdits {
            decision: &self.decision,
            head: EditedHead::from_status(status),
            facts: self.facts(listener, request),
            cookies: NO_COOKIES,
            security_headers: NO_SECURITY_HEADERS,
        };

        let mut lines = Vec::new();
        edits.write_added_fields(&mut HeadWriter::new(HttpVersion::Http1, &mut lines));
        Fields::from_written_lines(&lines)
    }

    /// Returns the cookies that authorization servers and this peer set.
    fn cookies(&self) -> [&[Vec<u8>]; 2] {
        [&self.authorization_cookies, self.cookie.as_slice()]
    }
}

impl FieldEdits<'_> {
    /// Returns true if routes remove fields with this name.
    pub(crate) fn removes(&self, name: &[u8]) -> bool {
        self.changes().any(|(_, changes)| removes_field(changes, name))
    }

    /// Returns true if routes set or add a field with this name.
    pub(crate) fn adds(&self, name: &[u8]) -> bool {
        let mut added = self
            .changes()
            .flat_map(|(_, changes)| changes.set.iter().chain(&changes.add));
        added.any(|field| eq_ignore_case_and_separator(field.name.as_bytes(), name))
    }

    /// Returns the changes in the order in which they apply, each with its route.
    fn changes(&self) -> impl Iterator<Item = (&Route, &FieldChanges)> {
        self.decision.routes().flat_map(|route| {
            let then = &route.then;
            let (always, on_success) = match self.head {
                EditedHead::Request => (&then.request_fields, None),
                EditedHead::Success => (&then.answer_fields, Some(&then.success_fields)),
                EditedHead::Error => (&then.answer_fields, None),
            };
            std::iter::once(always)
                .chain(on_success)
                .map(move |changes| (route, changes))
        })
    }

    /// Appends the values of the fields that routes add to a key of the cache, one on each line.
    pub(crate) fn write_values_for_cache(&self, key: &mut Vec<u8>) {
        for (route, changes) in self.changes() {
            for FieldValue { value, .. } in changes.set.iter().chain(&changes.add) {
                key.push(b'\n');
                render_for_cache(value, &self.facts, &route.name, key);
            }
        }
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

        for (position, (route, changes)) in self.changes().enumerate() {
            for FieldValue { name, value } in changes.set.iter().chain(&changes.add) {
                let mut later_changes = self.changes().skip(position + 1);
                let is_removed_later = later_changes.any(|(_, later)| removes_field(later, name.as_bytes()));
                if !is_removed_later && !lacks_value(value, &self.facts) {
                    out.field_with(name.as_bytes(), |out| render(value, &self.facts, &route.name, out));
                }
            }
        }
    }
}

fn removes_field(changes: &FieldChanges, name: &[u8]) -> bool {
    let is_removed = |removed: &RemovedField| match removed {
        RemovedField::Named(named) => eq_ignore_case_and_separator(named.as_str().as_bytes(), name),
        RemovedField::Prefixed(prefix) => name
            .get(..prefix.as_str().len())
            .is_some_and(|start| eq_ignore_case_and_separator(prefix.as_str().as_bytes(), start)),
    };
    let is_replaced = |field: &FieldValue| eq_ignore_case_and_separator(field.name.as_bytes(), name);

    changes.remove.iter().any(is_removed) || changes.set.iter().any(is_replaced)
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Actions, Conditions};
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
            proxy_protocol_required: false,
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
            head: EditedHead::Error,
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
