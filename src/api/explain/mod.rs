//! Explains how a request would be routed, and why.

#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
pub(crate) mod response;
#[cfg(feature = "dashboard")]
pub(crate) mod text;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::http::{StatusCode, Uri};
use evenkeel_core::model::{ListenerName, Scheme, parse_server_name};
use evenkeel_core::sys::Rng;
use evenkeel_proxy::explain::{ExplainError, ExplainRequest, ExplainedAction, Explanation};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::response::ExplainResponse;
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, IpText, NameText, Operation, endpoints_of, parse_client_ip, parse_name,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![Explain]
}

/// Maximum number of headers of the request to explain.
const FIELDS_MAX: usize = 64;

#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct Explain {
    /// URL of the request; for a TCP connection, omit it and set the listener.
    #[schemars(url, example = &"https://www.example.com/api")]
    url: Option<String>,
    /// Client address; default: 127.0.0.1.
    #[cfg_attr(feature = "cli", arg(long, value_name = "ADDRESS"))]
    from: Option<IpText>,
    /// Request method; default: GET.
    #[cfg_attr(feature = "cli", arg(long, requires = "url"))]
    #[schemars(pattern("^[A-Z]{1,10}$"))]
    method: Option<String>,
    /// Request header, as Name:Value; can be repeated.
    #[cfg_attr(feature = "cli", arg(long, value_name = "NAME:VALUE", requires = "url"))]
    #[serde(default)]
    #[schemars(inner(pattern("^[^:]+:.*$")))]
    header: Vec<String>,
    /// Listener that receives the request; default: the first one for the scheme of the URL, or else the first HTTP
    /// listener.
    #[cfg_attr(feature = "cli", arg(long, value_name = "NAME"))]
    listener: Option<NameText>,
    /// Name that the client requests in its TLS handshake (SNI); default: the host of an HTTPS URL.
    #[cfg_attr(feature = "cli", arg(long, value_name = "NAME"))]
    #[schemars(pattern("^[a-z0-9-]{1,20}\\.[a-z]{1,10}$"))]
    server_name: Option<String>,
    /// Address of a proxy that opens the connection, and names the client in a PROXY header.
    #[cfg_attr(feature = "cli", arg(long, value_name = "ADDRESS"))]
    proxy: Option<IpText>,
}

impl Operation for Explain {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/explain", "Show how a request would be routed, and why");
    type Response = ExplainResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let proxy = parse_client_ip("proxy", self.proxy.as_deref())?;
        let server_name = requested_server_name(&self)?;
        let from = parse_client_ip("from", self.from.as_deref())?.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let listener = parse_name::<ListenerName>("listener", self.listener.as_deref())?;
        let head = match self.url.as_deref() {
            Some(url) => Some(build_request_head(
                url,
                self.method.as_deref().unwrap_or("GET"),
                &self.header,
            )?),
            // The question is about a TCP or TLS connection, which has no HTTP request.
            None if listener.is_some() || server_name.is_some() => None,
            None => {
                return Err(ApiError::bad_query(
                    "Query parameter \"url\" is missing",
                    "Set it to a full URL, such as http://shop.example/cart. For a TCP connection, set listener.",
                ));
            }
        };

        let scheme = self.url.as_deref().map(url_scheme);
        let question = ExplainRequest {
            listener,
            scheme,
            head,
            from,
            proxy,
            server_name,
        };
        let answer = call.handles.explainer.explain(&question, &mut Rng::new());
        let answer = answer.map_err(|error| to_api_error(&error, &call.handles))?;

        let warning = describe_missing_certificate(&call.handles, self.url.as_deref(), &question, &answer);
        let mut response = ExplainResponse {
            warnings: Vec::from_iter(warning),
            ..ExplainResponse::from_explanation(&answer, &call.handles.id)
        };

        // Routing only selects the folder. The status depends on which file is on the disk.
        if let ExplainedAction::File(request) = &answer.end
            && answer.rejection().is_none()
        {
            let finding = request.look_up().await;
            // If a pool gets the request in place of the folder, its node decides the status.
            let pool = request.files.pool_after(finding.status);
            response.end.status = pool.is_none().then_some(finding.status);
            response.end.file = finding.file;
            response.end.reason = finding.reason;
        }
        Ok(response)
    }
}

fn to_api_error(error: &ExplainError, handles: &Handles) -> ApiError {
    match error {
        ExplainError::NoListener(name) => {
            let listeners = handles.listeners.now();
            let names = listeners.iter().map(|listener| listener.name.as_str());
            ApiError::unknown("listener", name.as_str(), names)
        }
        ExplainError::OtherProtocol(..) => ApiError::new(
            StatusCode::BAD_REQUEST,
            "other_protocol",
            error.to_string(),
            "For an HTTP listener, add the URL of the request. For a TCP listener, leave the URL out.",
        ),
        ExplainError::NoProxyProtocol(_) => ApiError::new(
            StatusCode::BAD_REQUEST,
            "other_protocol",
            error.to_string(),
            "Leave the proxy out, or set proxy_protocol = true in the listener.",
        ),
        ExplainError::NoneTakes(_) => ApiError::new(
            StatusCode::NOT_FOUND,
            "no_listener",
            error.to_string(),
            "Use a peer that has such a listener.",
        ),
    }
}

/// Returns a warning if the request needs a certificate that this peer does not have: either the request uses HTTPS, or
/// it is redirected to HTTPS on the same host.
fn describe_missing_certificate(
    handles: &Handles,
    url: Option<&str>,
    question: &ExplainRequest,
    answer: &Explanation,
) -> Option<String> {
    let status = handles.settings.load_full()?;
    let listener = status
        .settings
        .proxy
        .listeners
        .iter()
        .find(|listener| listener.name == answer.listener)?;

    // A trusted proxy in front of the listener may terminate TLS, so a redirect then needs no certificate here.
    let is_behind_proxy = !listener.trusted_proxies.is_empty();
    let https_host = if listener.tls.is_some() {
        question.server_name.as_deref()?.to_owned()
    } else if let ExplainedAction::Redirect(_, location) = &answer.end
        && url_scheme(location).is_secure()
        && !is_behind_proxy
    {
        common_host(url?, location)?
    } else {
        return None;
    };

    let imported = handles.certificates.imports().site_names();
    let catalog = handles.catalog.applied().catalog.with_imported_names(&imported);
    let reason = status.settings.describe_missing_certificate(&catalog, &https_host)?;
    Some(format!("HTTPS fails, because {reason}"))
}

/// Returns the host of two URLs in lowercase, if both have the same.
fn common_host(first_url: &str, second_url: &str) -> Option<String> {
    let host_of = |url: &str| Some(encode_url(url).parse::<Uri>().ok()?.host()?.to_ascii_lowercase());
    let host = host_of(first_url)?;
    (host == host_of(second_url)?).then_some(host)
}

/// Returns the name that the client requests in its TLS handshake: the given one, or else the host of an HTTPS URL.
fn requested_server_name(request: &Explain) -> Result<Option<Arc<str>>, ApiError> {
    let Some(name) = request.server_name.as_deref() else {
        let url = request.url.as_deref().filter(|url| url_scheme(url).is_secure());
        return Ok(url.and_then(|url| parse_server_name(encode_url(url).parse::<Uri>().ok()?.host()?.as_bytes())));
    };
    let error = || {
        ApiError::bad_query(
            format!("Invalid server name {name:?}"),
            "Use a name such as mail.example.com.",
        )
    };
    parse_server_name(name.as_bytes()).map(Some).ok_or_else(error)
}

/// Returns the URL as a client would send it: an empty path becomes `/`, and other characters than printable ASCII are
/// percent-encoded (RFC 3986 section 2.1).
fn encode_url(url: &str) -> String {
    let mut sent = String::with_capacity(url.len());
    for byte in url.bytes() {
        match byte {
            b'!'..=b'~' => sent.push(char::from(byte)),
            _ => sent.push_str(&format!("%{byte:02X}")),
        }
    }

    // A query needs a path before it: `http://host?a` becomes `http://host/?a`.
    let authority_start = sent.find("://").map_or(0, |index| index + 3);
    if let Some(length) = sent[authority_start..].find(['/', '?'])
        && sent[authority_start + length..].starts_with('?')
    {
        sent.insert(authority_start + length, '/');
    }
    sent
}

/// Returns the scheme of a URL. Its case does not matter (RFC 3986 section 3.1).
fn url_scheme(url: &str) -> Scheme {
    let is_https = url.get(..6).is_some_and(|begin| begin.eq_ignore_ascii_case("https:"));
    if is_https { Scheme::Https } else { Scheme::Http }
}

/// Returns the request head for a URL.
fn build_request_head(url: &str, method: &str, fields: &[String]) -> Result<Vec<u8>, ApiError> {
    const HINT: &str = "Use a full URL, such as http://shop.example/cart.";

    let parsed: Uri = encode_url(url)
        .parse()
        .map_err(|error| ApiError::bad_query(format!("Invalid URL {url:?}: {error}"), HINT))?;
    let Some(authority) = parsed.authority() else {
        return Err(ApiError::bad_query(format!("URL {url:?} has no host"), HINT));
    };
    if !matches!(parsed.scheme_str(), Some("http" | "https")) {
        return Err(ApiError::bad_query(
            format!("URL {url:?} does not begin with http:// or https://"),
            HINT,
        ));
    }
    if fields.len() > FIELDS_MAX {
        return Err(ApiError::bad_query(
            format!("More than {FIELDS_MAX} headers"),
            "Use fewer headers.",
        ));
    }

    let target = parsed.path_and_query().map_or("/", |target| target.as_str());
    let mut head = format!("{method} {target} HTTP/1.1\r\nHost: {authority}\r\n");
    for field in fields {
        let invalid = || {
            ApiError::bad_query(
                format!("Invalid header {field:?}"),
                "Use Name:Value, such as Accept:text/html.",
            )
        };
        if field.contains(char::is_control) {
            return Err(invalid());
        }
        let (name, value) = field.split_once(':').ok_or_else(invalid)?;
        head.push_str(&format!("{}: {}\r\n", name.trim(), value.trim()));
    }
    head.push_str("\r\n");

    if method.is_empty() || method.contains(|c: char| !c.is_ascii_graphic()) {
        return Err(ApiError::bad_query(
            format!("Invalid method {method:?}"),
            "Use a method such as GET.",
        ));
    }
    Ok(head.into_bytes())
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_scheme_of_a_url_has_any_case() {
        for (url, scheme) in [
            ("https://a/", Scheme::Https),
            ("HTTPS://a/", Scheme::Https),
            ("HTTP://a/", Scheme::Http),
        ] {
            assert_eq!(url_scheme(url), scheme, "{url}");
            assert!(build_request_head(url, "GET", &[]).is_ok(), "{url}");
        }
    }

    #[test]
    fn urls_are_encoded_as_clients_send_them() {
        for (url, encoded) in [
            ("http://a/b?c=1", "http://a/b?c=1"),
            ("http://a?x=1", "http://a/?x=1"),
            ("http://a:80?x=/", "http://a:80/?x=/"),
            ("http://a", "http://a"),
            ("http://a/\u{fc} x", "http://a/%C3%BC%20x"),
            ("http://a/%2f", "http://a/%2f"),
        ] {
            assert_eq!(encode_url(url), encoded, "{url}");
        }
    }
}
