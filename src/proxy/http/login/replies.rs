//! The pages, redirects and errors of logins. A page has only two texts of others: the user and the host.

use evenkeel_core::login::Identity;
use evenkeel_core::model::sanitize_line;
use evenkeel_core::route::host_of;

use super::visit::{OWN_PATHS, Visit};
use crate::http::fields::Fields;
use crate::http::local_reply::{AuthorizationResponse, LocalReply};
use crate::http::reply::Reply;
use crate::http::status_reply::StatusReply;

pub(super) const NO_PROVIDER: StatusReply = StatusReply {
    status: 503,
    reason: "the login is not set up at this load balancer",
    retry_after_s: None,
};
pub(super) const PROVIDER_DOWN: StatusReply = StatusReply {
    status: 503,
    reason: "the login provider is unavailable",
    retry_after_s: Some(1),
};

/// Adds the fragment of a page to the address of its form. Browsers keep it over the redirect that follows.
pub(super) const KEEP_FRAGMENT: &str = "<script>document.forms[0].action+=location.hash</script>";
/// The content security policy of all pages. The hash is that of the code in [`KEEP_FRAGMENT`].
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; \
    script-src 'sha256-AHArdUEPWLTPwVU+msw8o+XjeNw7JVDSrMTwqAERgfc='";
const STYLE: &str = ":root{color-scheme:light dark;font:16px/1.5 system-ui,sans-serif}\
    main{max-width:20rem;margin:15vh auto;padding:0 1rem}h1{font-size:1.5rem;overflow-wrap:anywhere}\
    input,button{display:block;box-sizing:border-box;width:100%;margin:.25rem 0 1rem;padding:.5rem;font:inherit}\
    [role=alert]{border-left:4px solid #d33;padding-left:.75rem}";

/// Escapes a text for the content of an element. The result is not safe in an attribute.
pub(super) fn escape_text(text: &str) -> String {
    sanitize_line(text).replace('&', "&amp;").replace('<', "&lt;")
}

/// Returns a page with a heading, which is also the reason in the access log, and this HTML.
pub(super) fn page(status: u16, heading: &'static str, html: &str, cookies: &[String]) -> Reply {
    page_with_reason(status, heading, heading, html, cookies)
}

/// Returns a page like [`page`], with another reason for the access log.
pub(super) fn page_with_reason(
    status: u16,
    reason: &'static str,
    heading: &str,
    html: &str,
    cookies: &[String],
) -> Reply {
    let mut fields = Fields::default();
    fields.push(b"Content-Type", b"text/html; charset=utf-8");
    fields.push(b"Content-Security-Policy", POLICY.as_bytes());
    if status == 401 {
        // A challenge is required, and browsers would show their own dialog for `Basic`.
        fields.push(b"WWW-Authenticate", b"Form");
    }

    let body = format!(
        "<!doctype html>\n<html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>{heading}</title><style>{STYLE}</style><main><h1>{heading}</h1>{html}</main></html>\n"
    );
    let response = AuthorizationResponse {
        status,
        fields,
        body: body.into(),
        reason,
    };
    with_cookies(response, cookies)
}

/// Returns a page that says why a login has not worked, and offers another try at the start page.
pub(super) fn failure(status: u16, heading: &'static str, advice: &str) -> Reply {
    page(
        status,
        heading,
        &format!("<p>{advice}</p><p><a href=\"/\">Go to the start page</a></p>"),
        &[],
    )
}

/// Returns a redirect that sets these cookies.
pub(super) fn redirect(url: &str, cookies: &[String]) -> Reply {
    let mut fields = Fields::default();
    fields.push(b"Location", url.as_bytes());
    let response = AuthorizationResponse {
        status: 303,
        fields,
        body: Vec::new(),
        reason: "redirected by a login",
    };
    with_cookies(response, cookies)
}

fn with_cookies(mut response: AuthorizationResponse, cookies: &[String]) -> Reply {
    response.fields.push(b"Cache-Control", b"no-store");
    for cookie in cookies {
        response.fields.push(b"Set-Cookie", cookie.as_bytes());
    }
    Reply::Local(LocalReply::Checked(response))
}

/// Returns 401 with this challenge, for programs.
pub(super) fn challenge(challenge: &str, reason: &'static str) -> Reply {
    let mut fields = Fields::default();
    fields.push(b"WWW-Authenticate", challenge.as_bytes());
    let reply = StatusReply {
        status: 401,
        reason,
        retry_after_s: None,
    };
    Reply::Local(LocalReply::Instead(reply, fields))
}

/// Returns 401 for a request that cannot begin a login. A browser that has sent a form gets a link that can.
/// The link opens a new tab, because only this one still has the content of the form.
pub(super) fn require_login(visit: &Visit<'_>, scheme: &str, reason: &'static str) -> Reply {
    if visit.wants_page() && visit.field("sec-fetch-site").is_some() {
        let html = "<p>What you have sent has not arrived.</p>\
            <p><a href=\"\" target=\"_blank\">Log in</a> in a new tab. Then reload this page to send it again.</p>";
        return page(401, "A login is required", html, &[]);
    }
    challenge(scheme, reason)
}

/// Returns the reply for a user who has logged in and may not pass.
pub(super) fn forbid(visit: &Visit<'_>, user: &Identity, reason: &'static str) -> Reply {
    if visit.wants_page() {
        let name = escape_text(&user.name);
        let html = format!(
            "<p>You are logged in as {name}, but {reason}.</p><p><a href=\"{OWN_PATHS}logout\">Log out</a></p>"
        );
        return page_with_reason(403, reason, "No access", &html, &[]);
    }

    StatusReply {
        status: 403,
        reason,
        retry_after_s: None,
    }
    .into()
}

/// Returns the reply for a request without HTTPS. Only at the usual port is it known where HTTPS is.
pub(super) fn require_https(visit: &Visit<'_>) -> Reply {
    let authority = visit.request.authority.as_slice();
    if visit.is_page_load() && !authority.is_empty() && host_of(authority) == authority {
        return redirect(&visit.url_of(visit.return_path()), &[]);
    }

    StatusReply {
        status: 403,
        reason: "the login needs HTTPS",
        retry_after_s: None,
    }
    .into()
}
