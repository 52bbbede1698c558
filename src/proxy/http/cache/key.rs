//! The key under which a response is stored, and the other facts that decide which responses a request may get.

use std::io::Write;

use evenkeel_core::model::{PoolName, is_credential_name};
use evenkeel_core::route::{PurgeSubject, purge_hash, write_page_name};

use crate::http::client_connection::ConnectionContext;
use crate::http::exchange::Exchange;
use crate::http::fields::{Fields, KnownField, eq_ignore_case_and_separator, list_elements};
use crate::http::forward;
use crate::http::head_writer::HeadWriter;
use crate::http::message::HttpVersion;

/// Everything on which this peer makes a response depend, apart from the headers that it passes on.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct CacheKey {
    /// The hash of the name of the page. All responses for one page are stored together.
    pub(super) page_hash: u64,
    /// The name of the page, and then one line for each further part.
    bytes: Vec<u8>,
    page_length: usize,
    site: Option<u64>,
}

impl CacheKey {
    /// Creates the key of a request as its client has spelled it, without what routes add.
    pub(super) fn new(authority: &[u8], target: &[u8], site: Option<&str>) -> Self {
        let mut bytes = Vec::with_capacity(2 * (authority.len() + target.len()) + 96);
        write_page_name(authority, target, &mut bytes);

        let mut key = Self {
            page_hash: purge_hash(&bytes),
            page_length: bytes.len(),
            bytes,
            site: site.map(|site| purge_hash(site.as_bytes())),
        };
        key.add_line(authority);
        key.add_line(target);
        key
    }

    fn from_request(context: &ConnectionContext<'_>, exchange: &Exchange, pool: &PoolName) -> Self {
        let Exchange { request, routed, .. } = exchange;
        let site = routed.decision.site().map(|(site, _)| site.as_str());
        let mut key = Self::new(&request.authority, &request.target, site);
        key.add_line(routed.scheme(context.listener).as_str().as_bytes());
        key.add_line(pool.as_str().as_bytes());

        // The versions stand for all that the routes do in the same way for each request, such as rewrites.
        key.add_line(b"routes");
        for entry in routed.decision.entries() {
            // Writing to a `Vec` cannot fail.
            let _ = write!(key.bytes, " {}", entry.version);
        }

        if let Some(edits) = routed.request_edits(context.listener, request) {
            edits.write_values_for_cache(&mut key.bytes);
        }
        if context.origin.trusted {
            key.add_claims_of_proxy(&request.fields);
        }
        key
    }

    /// Adds what a trusted proxy says about a request, except for the addresses that it has passed.
    fn add_claims_of_proxy(&mut self, fields: &Fields) {
        use KnownField::{Forwarded, XForwarded, XForwardedHost, XForwardedProto};

        for field in fields.iter() {
            if matches!(field.known, XForwarded | XForwardedHost | XForwardedProto) {
                self.add_line(field.name);
                self.add_line(field.value);
            }
        }

        let names_address = |parameter: &[u8]| parameter.starts_with(b"for=") || parameter.starts_with(b"by=");
        for element in list_elements(fields.values(Forwarded)) {
            for parameter in element.split(|&byte| byte == b';') {
                if !names_address(&parameter.trim_ascii().to_ascii_lowercase()) {
                    self.add_line(parameter);
                }
            }
        }
    }

    fn add_line(&mut self, text: &[u8]) {
        self.bytes.push(b'\n');
        self.bytes.extend_from_slice(text);
    }

    /// Returns the facts by which purges select a response with this key and these tags.
    pub(super) fn purge_subject<'a>(&'a self, tags: &'a [u64]) -> PurgeSubject<'a> {
        PurgeSubject {
            page: &self.bytes[..self.page_length],
            site: self.site,
            tags,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// A request, as far as the cache compares it with stored responses.
#[derive(Clone, Debug)]
pub(super) struct CacheRequest {
    pub(super) key: CacheKey,
    /// True if the node may know who the client is.
    pub(super) is_personal: bool,
    /// The headers as a node would get them; `None` until they are needed. Then no response with `Vary` matches.
    pub(super) node_fields: Option<Fields>,
}

impl CacheRequest {
    /// Describes the request of `exchange`, which is for this pool.
    pub(super) fn new(context: &ConnectionContext<'_>, exchange: &Exchange, pool: &PoolName) -> Self {
        Self {
            key: CacheKey::from_request(context, exchange, pool),
            is_personal: is_personal(context, exchange),
            node_fields: None,
        }
    }

    /// Adds the headers. They come from the code that writes them for nodes, so that the two cannot disagree.
    pub(super) fn add_node_fields(&mut self, context: &ConnectionContext<'_>, exchange: &Exchange) {
        if self.node_fields.is_some() {
            return;
        }
        let Exchange { request, routed, .. } = exchange;
        let edits = routed.request_edits(context.listener, request);
        let proxies = &context.listener.settings().trusted_proxies;

        let mut head = Vec::with_capacity(request.fields.text_bytes() + 256);
        let out = &mut HeadWriter::new(HttpVersion::Http1, &mut head);
        forward::write_client_fields(request, context.origin, edits.as_ref(), out);
        forward::write_forwarded_fields(request, context.origin, &context.sender, proxies, edits.as_ref(), out);

        self.node_fields = Some(Fields::from_written_lines(&head));
    }
}

/// Returns true if a request has passed a login or a check, or if the node gets credentials or a cookie.
fn is_personal(context: &ConnectionContext<'_>, exchange: &Exchange) -> bool {
    let Exchange { request, routed, .. } = exchange;
    if routed.requires_authorization || context.info.client_certificate.is_some() {
        return true;
    }

    // Other headers that routes set are in the key, so a token of the site itself makes no request personal.
    let edits = routed.request_edits(context.listener, request);
    let edits = edits.as_ref();
    if edits.is_some_and(|edits| edits.adds(b"cookie") || edits.adds(b"authorization")) {
        return true;
    }

    let mut fields = request.fields.iter();
    fields.any(|field| identifies_client(field.name) && forward::reaches_node(field, request, context.origin, edits))
}

/// Returns true if a header is named like a credential, or like the user whom a proxy in front has logged in.
fn identifies_client(name: &[u8]) -> bool {
    const USER_ENDINGS: [&[u8]; 16] = [
        b"user",
        b"user-id",
        b"userid",
        b"user-name",
        b"username",
        b"email",
        b"login",
        b"identity",
        b"principal",
        b"principal-id",
        b"principal-name",
        b"oidc-data",
        b"client-cert",
        b"wsse",
        b"account-id",
        b"customer-id",
    ];

    let ends_with = |ending: &[u8]| {
        let start = name.len().saturating_sub(ending.len());
        eq_ignore_case_and_separator(&name[start..], ending)
    };
    // Browsers send `Sec-Fetch-User` after each click on a link.
    let names_user = USER_ENDINGS.into_iter().any(ends_with) && !name.eq_ignore_ascii_case(b"sec-fetch-user");
    names_user || is_credential_name(name)
}
