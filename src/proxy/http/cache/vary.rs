//! The headers of a request on which a response depends (RFC 9111 section 4.1). Pure.

use evenkeel_core::route::CacheOutcome;

use crate::http::fields::{Fields, eq_ignore_case_and_separator, list_elements};

/// Maximum number of names in `Vary`.
const NAMES_MAX: usize = 32;

/// The headers that `Vary` of a response names, each with its value in the request that has fetched the response.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Variation(Vec<VaryingField>);

#[derive(Clone, Debug, Eq, PartialEq)]
struct VaryingField {
    /// The name, in lower case.
    name: Vec<u8>,
    /// `None`: the request had no such header.
    value: Option<Vec<u8>>,
}

impl Variation {
    /// Creates the variation of a response to a request with these headers, unless no other request can match it.
    pub(super) fn from_response(response: &Fields, request: &Fields) -> Result<Self, CacheOutcome> {
        let vary = response.iter().filter(|field| field.name.eq_ignore_ascii_case(b"vary"));
        let mut names: Vec<Vec<u8>> = list_elements(vary.map(|field| field.value))
            .map(<[u8]>::to_ascii_lowercase)
            .collect();

        // Some nodes compress and forget to say so in `Vary`.
        if response.first_value(b"content-encoding").is_some() {
            names.push(b"accept-encoding".to_vec());
        }
        names.sort_unstable();
        names.dedup();

        if names.len() > NAMES_MAX || names.iter().any(|name| name == b"*") {
            return Err(CacheOutcome::VaryAll);
        }
        Ok(Self::from_names(names, request))
    }

    /// Returns the variation that the same response would have for another request.
    pub(super) fn for_request(&self, request: &Fields) -> Self {
        Self::from_names(self.0.iter().map(|field| field.name.clone()).collect(), request)
    }

    fn from_names(names: Vec<Vec<u8>>, request: &Fields) -> Self {
        let with_value = |name: Vec<u8>| VaryingField {
            value: normalized_value(&name, request),
            name,
        };
        Self(names.into_iter().map(with_value).collect())
    }

    /// Returns true if the response depends on no header.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if a request has the same values. With `None`, its headers are not known.
    pub(super) fn matches(&self, request: Option<&Fields>) -> bool {
        let Some(request) = request else {
            return self.is_empty();
        };
        self.0
            .iter()
            .all(|field| normalized_value(&field.name, request) == field.value)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let bytes = |field: &VaryingField| field.name.len() + field.value.as_ref().map_or(0, Vec::capacity);
        self.0.iter().map(bytes).sum::<usize>() + self.0.capacity() * size_of::<VaryingField>()
    }
}

/// Returns all values of a header as one text, without the differences that have no meaning.
fn normalized_value(name: &[u8], request: &Fields) -> Option<Vec<u8>> {
    let mut joined: Option<Vec<u8>> = None;
    for field in request.iter() {
        // Some nodes read `X_Tier` as `X-Tier`, and others do not. So it counts, and differs from any `X-Tier`.
        if !eq_ignore_case_and_separator(field.name, name) {
            continue;
        }
        let value = joined.get_or_insert_default();
        if !field.name.eq_ignore_ascii_case(name) {
            value.push(b'\n');
            value.extend_from_slice(field.name);
            value.push(b':');
        }
        value.extend_from_slice(field.value);
        value.extend_from_slice(b", ");
    }

    if matches!(name, b"accept-encoding" | b"accept-language")
        && let Some(value) = &mut joined
    {
        value.retain(|byte| !matches!(byte, b' ' | b'\t'));
        value.make_ascii_lowercase();
    }
    joined
}
