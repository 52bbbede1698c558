//! Compresses responses on their way to the client: decides whether and how, and adapts the head (RFC 9110 section
//! 8.4). The pump that moves the body (`proxy/copy/`) runs the compressor.
//!
//! Event streams are compressed without a delay: whenever the node pauses, the client gets everything that the node has
//! sent. Local replies other than files, and responses to HTTP/1.0 clients, are not compressed.

mod codec;

use std::fmt;
use std::str::FromStr;

use evenkeel_core::model::bounds::{COMPRESSED_TYPES_MAX, COMPRESSIONS_PER_WORKER_MAX};
use evenkeel_core::settings::{BYTES, Choice, ListOf, SectionReader, SettingType, Text, defaults, integer, section};

use super::fields::{self, Fields};
use super::message::{Length, Method, RequestHead, ResponseHead};

pub(crate) use codec::{Codec, CodecLimiter};

const ALGORITHM: Choice<CompressionAlgorithm> = Choice {
    aliases: &[("brotli", CompressionAlgorithm::Brotli)],
    ..Choice::new(&[
        ("zstd", CompressionAlgorithm::Zstd),
        ("br", CompressionAlgorithm::Brotli),
        ("gzip", CompressionAlgorithm::Gzip),
    ])
};

const MEDIA_TYPE: Text<MediaPattern> = Text::parsed("media types, \"text/html\", \"text/*\", \"application/*+json\"");

section! {
    /// The settings of a listener for compressing responses.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Compression {
        /// Algorithms to use, the preferred ones first. A preference of the client takes precedence.
        algorithms: Vec<CompressionAlgorithm> =
            ListOf(ALGORITHM, CompressionAlgorithm::ALL.len()).default_value(CompressionAlgorithm::ALL.to_vec()),
        /// Media types to compress, according to `Content-Type`.
        types: Vec<MediaPattern> = ListOf(MEDIA_TYPE, COMPRESSED_TYPES_MAX).default(Self::TYPES_DEFAULT),
        /// Responses that are known to be smaller are not compressed.
        size_min_bytes: u64 = BYTES.default(1_024).named("min_size"),
        /// Compression level, from 1 (fastest) to 9 (smallest).
        level: u8 = integer(1, 9).default(4),
    }
    check: Self::check
}

impl Default for Compression {
    fn default() -> Self {
        defaults(Self::read)
    }
}

impl Compression {
    fn check(&self, s: &mut SectionReader<'_>) {
        for (key, is_empty) in [
            ("algorithms", self.algorithms.is_empty()),
            ("types", self.types.is_empty()),
        ] {
            if is_empty {
                let hint = "add at least one, or remove the compression section";
                s.error(key, "it is empty, so nothing would be compressed", hint);
            }
        }
    }

    /// Formats that consist of text or compress well. Most images, videos and archives are already compressed.
    pub const TYPES_DEFAULT: [&'static str; 12] = [
        "text/*",
        "application/json",
        "application/*+json",
        "application/javascript",
        "application/x-javascript",
        "application/xml",
        "application/*+xml",
        "application/wasm",
        "image/svg+xml",
        "image/x-icon",
        "font/ttf",
        "font/otf",
    ];
}

/// An algorithm for compressing responses.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CompressionAlgorithm {
    /// Zstandard (RFC 8878).
    Zstd,
    /// Brotli (RFC 7932).
    Brotli,
    /// gzip (RFC 1952).
    Gzip,
}

impl CompressionAlgorithm {
    /// All algorithms, ordered by how much they compress for the time that they need.
    pub const ALL: [Self; 3] = [Self::Zstd, Self::Brotli, Self::Gzip];

    /// Returns the name of the algorithm in `Content-Encoding`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Zstd => "zstd",
            Self::Brotli => "br",
            Self::Gzip => "gzip",
        }
    }
}

/// A media type, or a pattern with one `*` that matches several.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MediaPattern(String);

/// The error for a text that is not a pattern of media types.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("it is not a media type, such as text/html, text/* or application/*+json")]
pub struct MediaPatternError;

impl FromStr for MediaPattern {
    type Err = MediaPatternError;

    fn from_str(text: &str) -> Result<Self, MediaPatternError> {
        let (kind, sub) = text.split_once('/').ok_or(MediaPatternError)?;
        let is_valid = fields::is_token(kind.as_bytes())
            && fields::is_token(sub.as_bytes())
            && !kind.contains('*')
            && sub.matches('*').count() <= 1;
        if is_valid {
            Ok(Self(text.to_ascii_lowercase()))
        } else {
            Err(MediaPatternError)
        }
    }
}

impl fmt::Display for MediaPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl MediaPattern {
    /// Returns true if the pattern matches this `Content-Type`.
    fn matches(&self, content_type: &[u8]) -> bool {
        let kind = content_type
            .split(|&byte| byte == b';')
            .next()
            .unwrap_or_default()
            .trim_ascii();
        let pattern = self.0.as_bytes();
        match self.0.split_once('*') {
            None => kind.eq_ignore_ascii_case(pattern),
            Some((before, behind)) => {
                kind.len() >= before.len() + behind.len()
                    && kind[..before.len()].eq_ignore_ascii_case(before.as_bytes())
                    && kind[kind.len() - behind.len()..].eq_ignore_ascii_case(behind.as_bytes())
            }
        }
    }
}

/// The decision about compressing a response.
enum CompressionDecision {
    /// The response is not compressed for any client.
    AsItIs,
    /// The response is compressed for other clients, but this one accepts none of the algorithms.
    NotForThis,
    /// The response is compressed with this algorithm.
    By(CompressionAlgorithm),
}

/// Adapts the head of a response for compression. Returns the codec for the body if it is compressed.
pub(super) fn start_compression(
    settings: &Compression,
    codecs: &CodecLimiter,
    request: &RequestHead,
    response: &mut ResponseHead,
) -> Option<Codec> {
    if response.status == 304 {
        // A 304 response has the fields of the 200 response that it replaces (RFC 9110 section 15.4.5).
        add_vary(&mut response.fields);
        if revalidates_compressed_response(settings, request, &response.fields) {
            weaken_validators(&mut response.fields);
            response.declared_length = None;
        }
        return None;
    }

    let algorithm = match decide_compression(settings, request, response) {
        CompressionDecision::AsItIs => return None,
        CompressionDecision::NotForThis => {
            // Other clients get this response compressed, so caches must tell the clients apart.
            add_vary(&mut response.fields);
            return None;
        }
        CompressionDecision::By(algorithm) => algorithm,
    };
    add_vary(&mut response.fields);

    let permit = codecs.try_acquire(COMPRESSIONS_PER_WORKER_MAX)?;
    set_encoding_fields(algorithm, response);

    // The response to HEAD has the same fields as the one to GET, but no body to compress.
    if request.method == Method::Head {
        return None;
    }
    Some(Codec::new(algorithm, settings.level, permit))
}

/// Returns the algorithm with which [`start_compression`] would compress a response, if any.
pub(super) fn algorithm_for(
    settings: &Compression,
    request: &RequestHead,
    response: &ResponseHead,
) -> Option<CompressionAlgorithm> {
    match decide_compression(settings, request, response) {
        CompressionDecision::By(algorithm) => Some(algorithm),
        CompressionDecision::AsItIs | CompressionDecision::NotForThis => None,
    }
}

/// Changes the head of a response so that it describes a copy of its body that is compressed already.
pub(super) fn describe_compressed_copy(algorithm: CompressionAlgorithm, length: u64, response: &mut ResponseHead) {
    add_vary(&mut response.fields);
    set_encoding_fields(algorithm, response);
    response.fields.drop_field(b"content-length");
    response.set_length(Some(length));
}

/// Decides whether a response is suitable for compression, and which algorithm this client gets.
fn decide_compression(settings: &Compression, request: &RequestHead, response: &ResponseHead) -> CompressionDecision {
    let request_fields = &request.fields;
    let fields = &response.fields;

    let has = |name: &str| fields.first_value(name.as_bytes()).is_some();
    let is_empty_or_partial = matches!(response.status, 204 | 205 | 206 | 304) || has("content-range");
    // A digest of the original bytes would be wrong for the compressed ones.
    let has_digest = ["content-digest", "repr-digest", "digest", "content-md5"]
        .into_iter()
        .any(has);
    if is_empty_or_partial || has_digest || rules_out_compression(request, fields) {
        return CompressionDecision::AsItIs;
    }

    let length = match response.length {
        Length::Counted(length) => Some(length),
        Length::None => response.declared_length,
        Length::Chunked | Length::UntilClose => None,
    };
    let is_small = length.is_some_and(|length| length < settings.size_min_bytes);
    let has_no_body = response.length == Length::None && request.method != Method::Head;
    if is_small || has_no_body {
        return CompressionDecision::AsItIs;
    }

    let Some(content_type) = fields.first_value(b"content-type") else {
        return CompressionDecision::AsItIs;
    };
    if !settings.types.iter().any(|pattern| pattern.matches(content_type)) {
        return CompressionDecision::AsItIs;
    }
    negotiate_algorithm(settings, request_fields).map_or(CompressionDecision::NotForThis, CompressionDecision::By)
}

/// Returns true if the client uses HTTP/1.0, the response is already encoded, or either side sends `no-transform`.
fn rules_out_compression(request: &RequestHead, response_fields: &Fields) -> bool {
    request.is_http10
        || is_encoded(response_fields)
        || forbids_transform(&request.fields)
        || forbids_transform(response_fields)
}

/// Returns the compression algorithm for a client that sends these fields. Returns `None` if the client accepts none.
fn negotiate_algorithm(settings: &Compression, request_fields: &Fields) -> Option<CompressionAlgorithm> {
    choose_algorithm(field_values(request_fields, b"accept-encoding"), &settings.algorithms)
}

/// Returns the best algorithm among `order` that a client with these fields accepts by its name, and not only with `*`.
pub(super) fn negotiate_named_algorithm(
    order: &[CompressionAlgorithm],
    request_fields: &Fields,
) -> Option<CompressionAlgorithm> {
    let accepted = fields::list_elements(field_values(request_fields, b"accept-encoding"));
    choose_algorithm(accepted.filter(|item| !item.starts_with(b"*")), order)
}

/// Returns true if a 304 response with these fields confirms a response that was compressed here. A 304 response rarely
/// has a `Content-Type`, so the validator from the client decides: the client has the original `ETag` of the node only
/// if its response was not compressed.
fn revalidates_compressed_response(settings: &Compression, request: &RequestHead, fields: &Fields) -> bool {
    let request_fields = &request.fields;
    let is_other_type = fields
        .first_value(b"content-type")
        .is_some_and(|content_type| !settings.types.iter().any(|pattern| pattern.matches(content_type)));
    if is_other_type
        || rules_out_compression(request, fields)
        || negotiate_algorithm(settings, request_fields).is_none()
    {
        return false;
    }

    // Compression turns the strong tag `"abc"` into `W/"abc"`, so the form in `If-None-Match` shows which response the
    // client has. Without such evidence, the response is assumed to be compressed.
    let Some(strong_tag) = fields.first_value(b"etag").filter(|tag| tag.starts_with(b"\"")) else {
        return true;
    };
    !has_only_strong_form(request_fields, strong_tag)
}

/// Returns true if `If-None-Match` contains `strong_tag`, and never with the prefix `W/`.
fn has_only_strong_form(request_fields: &Fields, strong_tag: &[u8]) -> bool {
    let mut contains_tag = false;
    for value in field_values(request_fields, b"if-none-match") {
        for start in memchr::memmem::find_iter(value, strong_tag) {
            if value[..start].ends_with(b"W/") {
                return false;
            }
            contains_tag = true;
        }
    }
    contains_tag
}

/// Returns the values of all fields with this name, in upper or lower case.
fn field_values<'f>(fields: &'f Fields, name: &'static [u8]) -> impl Iterator<Item = &'f [u8]> {
    fields
        .iter()
        .filter(move |field| field.name.eq_ignore_ascii_case(name))
        .map(|field| field.value)
}

fn is_encoded(fields: &Fields) -> bool {
    fields
        .first_value(b"content-encoding")
        .is_some_and(|value| !value.eq_ignore_ascii_case(b"identity"))
}

/// Returns true if client or node forbid changes with `Cache-Control: no-transform` (RFC 9111 section 5.2).
fn forbids_transform(fields: &Fields) -> bool {
    fields::list_elements(field_values(fields, b"cache-control"))
        .any(|directive| directive.eq_ignore_ascii_case(b"no-transform"))
}

/// Adds `Vary: Accept-Encoding`. Caches must know that the response depends on this field (RFC 9110 section 12.5.5).
fn add_vary(fields: &mut Fields) {
    let values = field_values(fields, b"vary");
    if !fields::list_elements(values).any(|name| name == b"*" || name.eq_ignore_ascii_case(b"accept-encoding")) {
        fields.push(b"Vary", b"Accept-Encoding");
    }
}

/// Removes everything that is only valid for the original bytes. Compressed responses have no ranges, and may differ
/// each time, so their `ETag` must be a weak one (RFC 9110 section 8.8.1).
fn weaken_validators(fields: &mut Fields) {
    let tag = fields
        .first_value(b"etag")
        .filter(|tag| tag.starts_with(b"\""))
        .map(|tag| [b"W/", tag].concat());
    fields.drop_field(b"accept-ranges");
    if let Some(tag) = tag {
        fields.drop_field(b"etag");
        fields.push(b"ETag", &tag);
    }
}

/// Changes the head of a response so that it describes a body that is compressed with `algorithm`.
fn set_encoding_fields(algorithm: CompressionAlgorithm, response: &mut ResponseHead) {
    let fields = &mut response.fields;
    weaken_validators(fields);
    fields.drop_field(b"content-encoding");
    fields.push(b"Content-Encoding", algorithm.name().as_bytes());

    // The compressed length is not known in advance.
    response.declared_length = None;
    let has_body = response.length != Length::None;
    if has_body {
        response.length = Length::Chunked;
    }
}

/// The weight 1 of an encoding in `Accept-Encoding`. All weights are in thousandths.
const FULL_WEIGHT: u16 = 1_000;

/// Returns the compression algorithm that the client prefers. Among equal ones, the first in `order` is used. Returns
/// `None` if the client accepts none of them or prefers an uncompressed response.
fn choose_algorithm<'a>(
    values: impl Iterator<Item = &'a [u8]>,
    order: &[CompressionAlgorithm],
) -> Option<CompressionAlgorithm> {
    let weights = EncodingWeights::parse(values);
    let best_weight = order
        .iter()
        .map(|&algorithm| weights.weight_of(algorithm))
        .max()
        .filter(|&weight| weight > 0)?;
    if weights.identity.is_some_and(|weight| weight > best_weight) {
        return None;
    }
    order
        .iter()
        .copied()
        .find(|&algorithm| weights.weight_of(algorithm) == best_weight)
}

/// The weights (`q`) in `Accept-Encoding`. `None` means that the client does not list the coding.
#[derive(Default)]
struct EncodingWeights {
    by_algorithm: [Option<u16>; CompressionAlgorithm::ALL.len()],
    identity: Option<u16>,
    wildcard: Option<u16>,
}

impl EncodingWeights {
    fn parse<'a>(values: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut weights = Self::default();
        for item in fields::list_elements(values) {
            let mut parts = item.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
            let name = parts.next().unwrap_or_default();
            // Malformed elements are ignored.
            let Some(weight) = parse_weight(parts) else { continue };

            if name == b"*" {
                weights.wildcard = Some(weight);
            } else if name.eq_ignore_ascii_case(b"identity") {
                weights.identity = Some(weight);
            } else if let Some(algorithm) = CompressionAlgorithm::ALL
                .into_iter()
                .find(|&algorithm| matches_coding_name(algorithm, name))
            {
                weights.by_algorithm[algorithm as usize] = Some(weight);
            }
        }
        weights
    }

    /// Returns the weight of an algorithm, which is 0 if the client does not accept it.
    fn weight_of(&self, algorithm: CompressionAlgorithm) -> u16 {
        self.by_algorithm[algorithm as usize].or(self.wildcard).unwrap_or(0)
    }
}

fn matches_coding_name(algorithm: CompressionAlgorithm, name: &[u8]) -> bool {
    // RFC 9110 section 8.4.1.3 defines this second name for gzip.
    name.eq_ignore_ascii_case(algorithm.name().as_bytes())
        || (algorithm == CompressionAlgorithm::Gzip && name.eq_ignore_ascii_case(b"x-gzip"))
}

/// Returns the `q` parameter of an encoding in thousandths: 500 for `q=0.5`, and 1000 if there is no such parameter.
/// Returns `None` if it is malformed.
fn parse_weight<'a>(mut parameters: impl Iterator<Item = &'a [u8]>) -> Option<u16> {
    let Some(text) = parameters.find_map(|parameter| parameter.strip_prefix(b"q=").or(parameter.strip_prefix(b"Q=")))
    else {
        return Some(FULL_WEIGHT);
    };

    let (whole, fraction) = match text {
        [whole] => (whole, &[][..]),
        [whole, b'.', fraction @ ..] => (whole, fraction),
        _ => return None,
    };
    if fraction.len() > 3 || !fraction.iter().all(u8::is_ascii_digit) {
        return None;
    }

    let digit = |index: usize| fraction.get(index).map_or(0, |digit| u16::from(digit - b'0'));
    let thousandths = digit(0) * 100 + digit(1) * 10 + digit(2);
    match whole {
        b'0' => Some(thousandths),
        b'1' if thousandths == 0 => Some(FULL_WEIGHT),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
