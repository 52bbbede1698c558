//! Reads the directives of `Cache-Control` (RFC 9111 section 5.2) and `CDN-Cache-Control` (RFC 9213). Pure.

use std::time::Duration;

use evenkeel_core::route::CacheOutcome;

use crate::http::fields::{Fields, is_token};

/// The directives that decide how a shared cache treats a message.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Directives {
    pub(super) is_public: bool,
    pub(super) is_private: bool,
    pub(super) no_store: bool,
    pub(super) no_cache: bool,
    /// Set by `proxy-revalidate` too.
    pub(super) must_revalidate: bool,
    pub(super) must_understand: bool,
    pub(super) max_age: Option<Duration>,
    pub(super) shared_max_age: Option<Duration>,
    pub(super) stale_while_revalidate: Option<Duration>,
    pub(super) stale_if_error: Option<Duration>,
    /// True if they come from `CDN-Cache-Control`, beside which neither `Expires` nor a default counts.
    pub(super) is_targeted: bool,
}

impl Directives {
    /// Reads the directives of a request.
    pub(super) fn from_request(fields: &Fields) -> Self {
        Self::from_field(fields, "cache-control")
    }

    /// Reads the directives of a response. A valid `CDN-Cache-Control` takes the place of `Cache-Control`.
    pub(super) fn from_response(fields: &Fields) -> Self {
        let general = Self::from_field(fields, "cache-control");
        let targeted = Self::from_field(fields, "cdn-cache-control");
        let for_surrogates = Self::from_field(fields, "surrogate-control");

        // A prohibition counts wherever it stands. Frameworks add one to a page that has used the session, and do not
        // know of a header that their server adds to all pages.
        let is_targeted = is_dictionary(fields, "cdn-cache-control");
        Self {
            is_private: general.is_private || targeted.is_private,
            no_store: general.no_store || targeted.no_store || for_surrogates.no_store,
            is_targeted,
            ..if is_targeted { targeted } else { general }
        }
    }

    /// Returns an error if the directives keep a response out of shared caches.
    pub(super) fn check_storable(&self) -> Result<(), CacheOutcome> {
        if self.is_private {
            Err(CacheOutcome::Private)
        } else if self.no_store {
            Err(CacheOutcome::NoStore)
        } else {
            Ok(())
        }
    }

    /// Returns true if the node lets personal requests share the response.
    pub(super) fn is_marked_as_shared(&self) -> bool {
        self.is_public || self.shared_max_age.is_some()
    }

    fn from_field(fields: &Fields, name: &'static str) -> Self {
        let mut directives = Self::default();
        for (name, argument) in split_directives(fields, name) {
            directives.add(&name.to_ascii_lowercase(), argument);
        }
        directives
    }

    /// Adds one directive. With names of headers as their argument, `private` and `no-cache` apply to all headers.
    fn add(&mut self, name: &[u8], argument: Option<&[u8]>) {
        match name {
            b"public" => self.is_public = true,
            b"private" => self.is_private = true,
            b"no-store" => self.no_store = true,
            b"no-cache" => self.no_cache = true,
            b"must-revalidate" | b"proxy-revalidate" => self.must_revalidate = true,
            b"must-understand" => self.must_understand = true,
            b"max-age" => keep_shortest(&mut self.max_age, argument),
            b"s-maxage" => keep_shortest(&mut self.shared_max_age, argument),
            b"stale-while-revalidate" => keep_shortest(&mut self.stale_while_revalidate, argument),
            b"stale-if-error" => keep_shortest(&mut self.stale_if_error, argument),
            _ => {}
        }
    }
}

/// Sets the time of a directive that may be repeated. An invalid time counts as zero (RFC 9111 section 4.2.1).
fn keep_shortest(time: &mut Option<Duration>, argument: Option<&[u8]>) {
    let argument = argument.unwrap_or_default();
    let unquoted = argument.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    let new = parse_seconds(unquoted.unwrap_or(argument)).unwrap_or_default();
    *time = Some(time.map_or(new, |earlier| earlier.min(new)));
}

/// Parses a number of seconds. A very large one counts as 68 years (RFC 9111 section 1.2.2).
pub(super) fn parse_seconds(text: &[u8]) -> Option<Duration> {
    const SECONDS_MAX: u64 = 1 << 31;

    if text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let append_digit = |seconds: u64, digit: &u8| (seconds * 10 + u64::from(digit - b'0')).min(SECONDS_MAX);
    Some(Duration::from_secs(text.iter().fold(0, append_digit)))
}

/// Returns true if a field has directives, and these have the strict syntax of RFC 9213 section 2.1.
fn is_dictionary(fields: &Fields, name: &'static str) -> bool {
    let is_valid = |(name, argument): (&[u8], Option<&[u8]>)| {
        let needs_number = name.eq_ignore_ascii_case(b"max-age") || name.eq_ignore_ascii_case(b"s-maxage");
        let is_key = is_token(name) && name[0].is_ascii_alphabetic();
        is_key && (!needs_number || argument.and_then(parse_seconds).is_some())
    };

    let mut directives = split_directives(fields, name).peekable();
    directives.peek().is_some() && directives.all(is_valid)
}

/// Returns the name and the argument of each directive in all fields with this name.
fn split_directives<'f>(fields: &'f Fields, name: &'static str) -> impl Iterator<Item = (&'f [u8], Option<&'f [u8]>)> {
    let split_at_equals_sign = |directive: &'f [u8]| match memchr::memchr(b'=', directive) {
        Some(sign) => (directive[..sign].trim_ascii_end(), Some(&directive[sign + 1..])),
        None => (directive, None),
    };

    // A field that `Connection` names is meant for this peer, so it counts although it is not forwarded.
    let named = fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case(name.as_bytes()));
    named
        .flat_map(|field| split_outside_quotes(field.value))
        .map(<[u8]>::trim_ascii)
        .filter(|directive| !directive.is_empty())
        .map(split_at_equals_sign)
}

/// Splits a list at the commas that are not in a quoted string. Applications often write semicolons by mistake.
fn split_outside_quotes(value: &[u8]) -> Vec<&[u8]> {
    let mut elements = Vec::new();
    let mut start = 0;
    let mut is_quoted = false;
    let mut is_escaped = false;

    for (index, &byte) in value.iter().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_quoted,
            b'"' => is_quoted = !is_quoted,
            b',' | b';' if !is_quoted => {
                elements.push(&value[start..index]);
                start = index + 1;
            }
            _ => {}
        }
    }

    // A quotation mark without an end must not hide a later `private`.
    if is_quoted {
        elements.extend(value[start..].split(|byte| matches!(byte, b',' | b';')));
    } else {
        elements.push(&value[start..]);
    }
    elements
}
