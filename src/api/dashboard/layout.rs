//! The frame of all pages: navigation, the health of the cluster, the user, and links to the other peers. Also the page
//! that shows an error.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use evenkeel_control::problems::{HealthStatus, Problem, Severity};
use maud::{DOCTYPE, Markup, html};
use serde_json::Value;

use super::format::{TimeStyle, capitalized, time_element, with_code};
use super::visitor::{LoginKind, TOKEN_FIELD};
use crate::api::health::report::health_status;
use crate::api::operation::{ApiError, ErrorResponse};

/// Directives for browsers: a page loads only the files of its own peer, and no other site can show it in a frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self' data:; \
    connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'";
/// Interval at which an open page updates itself.
const REFRESH_MS: u32 = 2_000;

const SITES: &str = "/ui/sites";
const USERS: &str = "/ui/users";
const REQUESTS: &str = "/ui/requests";
/// Pages in the navigation.
const NAVIGATION: [(&str, &str); 14] = [
    ("/ui/", "Overview"),
    (SITES, "Sites"),
    (REQUESTS, "Requests"),
    ("/ui/nodes", "Nodes"),
    ("/ui/failover", "Failover"),
    ("/ui/speed", "Speed"),
    ("/ui/routes", "Routes"),
    ("/ui/listeners", "Listeners"),
    ("/ui/certificates", "Certificates"),
    (USERS, "Users"),
    ("/ui/peers", "Peers"),
    ("/ui/events", "Events"),
    ("/ui/changes", "Changes"),
    ("/ui/explain", "Test a request"),
];

/// Values in the frame of a page.
#[derive(Clone, Debug)]
pub(crate) struct PageFrame {
    /// Name of the cluster; `None` if the peer runs alone.
    pub(crate) cluster: Option<String>,
    pub(crate) peer: String,
    /// Name and role of the user; `None` if the API has no users.
    pub(crate) user: Option<(String, &'static str)>,
    pub(crate) login: LoginKind,
    pub(crate) page_token: String,
    /// True if the user may see failed requests.
    pub(crate) sees_requests: bool,
    pub(crate) is_admin: bool,
    /// Health of the cluster; `None`: it has no nodes yet.
    pub(crate) health: Option<ShownHealth>,
    /// The other peers with the addresses of this page there.
    pub(crate) other_peers: Vec<(String, String)>,
    pub(crate) path: String,
    pub(crate) now_ms: u64,
    /// True if the page updates itself.
    pub(crate) is_live: bool,
}

impl PageFrame {
    fn shows_tab(&self, path: &str) -> bool {
        match path {
            REQUESTS => self.sees_requests,
            USERS => self.is_admin,
            _ => true,
        }
    }

    /// Returns `aria-current` of a tab. The pages and forms of single sites belong to the tab of all sites.
    fn aria_current(&self, path: &str) -> Option<&'static str> {
        if path == self.path {
            Some("page")
        } else if path == SITES && self.path.starts_with("/ui/site") {
            Some("true")
        } else {
            None
        }
    }
}

/// Says that data of the other peers has not arrived yet. The script then updates the page sooner.
pub(crate) fn pending_notice(what: &str) -> Markup {
    html! { p.quiet data-pending { "Reading the " (what) " of all peers \u{2026}" } }
}

/// The health of the cluster as pages show it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShownHealth {
    pub(crate) status: HealthStatus,
    /// True if a problem needs attention, which does not always change the status.
    pub(crate) has_warning: bool,
}

impl ShownHealth {
    pub(crate) fn from_problems(problems: &[Problem]) -> Self {
        Self {
            status: health_status(problems),
            has_warning: problems.iter().any(|problem| problem.severity != Severity::Notice),
        }
    }

    /// Returns the class, the symbol and the word for it, so that its color is not the only sign.
    pub(crate) fn class_symbol_word(self) -> (&'static str, &'static str, &'static str) {
        match self.status {
            HealthStatus::Healthy if self.has_warning => ("degraded", "!", "Warning"),
            HealthStatus::Healthy => ("healthy", "\u{2713}", "Healthy"),
            HealthStatus::Degraded => ("degraded", "!", "Degraded"),
            HealthStatus::Unhealthy => ("unhealthy", "\u{2715}", "Unhealthy"),
        }
    }
}

/// Puts the content of a page into its frame.
pub(crate) fn wrap_in_frame(frame: &PageFrame, title: &str, content: &Markup) -> Markup {
    let (class, symbol, word) = frame
        .health
        .map_or(("empty", "i", "No servers yet"), ShownHealth::class_symbol_word);
    let pages = NAVIGATION.into_iter().filter(|(path, _)| frame.shows_tab(path));
    let place = frame.cluster.as_deref().unwrap_or(&frame.peer);

    document(
        &format!("{title} \u{2013} {place}"),
        frame.is_live.then_some(REFRESH_MS),
        &html! {
            header {
                a.brand href="/ui/" { "Evenkeel" }
                p.place {
                    @if let Some(cluster) = &frame.cluster { "cluster " b { (cluster) } ", " }
                    "peer " b #peer { (frame.peer) }
                }
                a #health .status.(class) href="/ui/" data-live { span aria-hidden="true" { (symbol) } " " (word) }
                @if let Some((user, role)) = &frame.user {
                    div.user {
                        (user) " (" (role) ")"
                        @match frame.login {
                            LoginKind::Session => form method="post" action="/ui/logout" {
                                input type="hidden" name=(TOKEN_FIELD) value=(frame.page_token);
                                button.plain { "Log out" }
                            },
                            LoginKind::Site => a.button.plain href="/.evenkeel/logout" { "Log out" },
                            LoginKind::Header => {},
                        }
                    }
                }
                nav aria-label="Pages" {
                    ul {
                        @for (path, name) in pages {
                            li { a href=(path) aria-current=[frame.aria_current(path)] { (name) } }
                        }
                    }
                }
            }
            div #contact role="alert" hidden {
                p {
                    strong { "Lost contact with peer " (frame.peer) "." }
                    " This page shows the state of " span #contact-time {} "."
                }
                div #other-peers data-live {
                    @if frame.other_peers.is_empty() {
                        p { "No other peer has a dashboard that is known to be reachable from here." }
                    } @else {
                        p { "Open this page at another peer:" }
                        ul { @for (peer, address) in &frame.other_peers { li { a href=(address) { (peer) } } } }
                    }
                }
            }
            main #main tabindex="-1" data-live { (content) }
            footer { p #as-of data-live { "As of " (time_element(frame.now_ms, TimeStyle::Full)) } }
        },
    )
}

/// Returns a complete document. `refresh_ms`: the interval at which the script updates it.
pub(crate) fn document(title: &str, refresh_ms: Option<u32>, body: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                link rel="stylesheet" href="/ui/style.css";
                link rel="icon" href="/ui/icon.svg" type="image/svg+xml";
                script src="/ui/script.js" defer {}
            }
            body data-refresh=[refresh_ms] {
                a.skip href="#main" { "Skip to the content" }
                (body)
            }
        }
    }
}

/// Returns the response with a document.
pub(crate) fn html_response(status: StatusCode, document: Markup) -> Response {
    let mut response = (status, document.into_string()).into_response();
    for (name, value) in [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        // With `no-referrer`, browsers would send `Origin: null` with forms.
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// An error that a page shows, with the next step.
#[derive(Debug)]
pub(crate) struct PageError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    pub(crate) hint: String,
}

impl PageError {
    pub(crate) fn bad_request(message: &str, hint: &str) -> Self {
        Self {
            status: StatusCode::BAD_REQUEST,
            message: message.to_owned(),
            hint: hint.to_owned(),
        }
    }

    pub(crate) fn not_found(message: &str, hint: &str) -> Self {
        Self {
            status: StatusCode::NOT_FOUND,
            ..Self::bad_request(message, hint)
        }
    }

    /// Creates the error of a form without a valid page token.
    pub(crate) fn outdated_page() -> Self {
        Self {
            status: StatusCode::FORBIDDEN,
            message: "Nothing was changed, because the page was too old".to_owned(),
            hint: "You have logged in again since you opened it, or the peer has restarted. Open the page again, and \
                repeat the action."
                .to_owned(),
        }
    }

    /// Creates the error from an error response of the API.
    pub(crate) fn from_json(status: StatusCode, body: &Value) -> Self {
        let unknown = || {
            (
                status.canonical_reason().unwrap_or("The request failed").to_owned(),
                String::new(),
            )
        };
        let (message, hint) = ErrorResponse::from_json(body).map_or_else(unknown, |error| (error.message, error.hint));
        Self {
            status,
            message: capitalized(&message),
            hint: hint_for_browsers(hint),
        }
    }
}

impl From<ApiError> for PageError {
    fn from(error: ApiError) -> Self {
        let (status, message, hint) = error.into_status_message_and_hint();
        Self {
            status,
            message: capitalized(&message),
            hint: hint_for_browsers(hint),
        }
    }
}

/// Replaces the hints after a timeout, which only clients of the API can follow.
fn hint_for_browsers(hint: String) -> String {
    if hint.contains("Idempotency-Key") {
        "Before you try again, check whether the change was made. The tab \"Changes\" lists those of the catalog."
            .to_owned()
    } else if hint.contains("?limit=") {
        "Wait a moment, and load the page again.".to_owned()
    } else {
        hint
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        let body = html! {
            header { a.brand href="/ui/" { "Evenkeel" } }
            main #main tabindex="-1" {
                h1 { (self.message) }
                p { (with_code(&self.hint)) }
                p { a href="/ui/" { "Go to the overview" } }
            }
        };
        html_response(self.status, document(&self.message, None, &body))
    }
}
