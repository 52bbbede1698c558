//! Parses the query and the `Cookie` field of a request.

use std::borrow::Cow;

use super::path::decode;

/// Returns the values of a query parameter, still encoded.
pub fn parameter_values<'a>(query: &'a [u8], name: &[u8]) -> impl Iterator<Item = &'a [u8]> {
    let pairs = query.split(|&byte| byte == b'&').filter(|pair| !pair.is_empty());
    pairs.filter_map(move |pair| {
        let (key, value) = memchr::memchr(b'=', pair).map_or((pair, &[][..]), |at| (&pair[..at], &pair[at + 1..]));
        (decode(key) == name).then_some(value)
    })
}

/// Decodes a value of a query as form data, in which `+` is a space (WHATWG URL section 5.1).
pub fn decode_form_value(value: &[u8]) -> Cow<'_, [u8]> {
    if memchr::memchr(b'+', value).is_none() {
        return decode(value);
    }
    let spaced: Vec<u8> = value
        .iter()
        .map(|&byte| if byte == b'+' { b' ' } else { byte })
        .collect();
    Cow::Owned(decode(&spaced).into_owned())
}

/// Returns the value of a cookie in a `Cookie` field (RFC 6265 section 4.2.1). If several have the same name, the first
/// counts.
pub fn find_cookie<'a>(field: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    cookie_values(field, name).next()
}

/// Returns the values of all cookies with this name. A browser sends several if they were set for different paths or
/// domains.
pub fn cookie_values<'a>(field: &'a [u8], name: &[u8]) -> impl Iterator<Item = &'a [u8]> {
    let pairs = field.split(|&byte| byte == b';');
    pairs.filter_map(move |pair| pair.trim_ascii().strip_prefix(name)?.strip_prefix(b"="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_and_cookies_are_found_by_their_full_name() {
        let all = |query: &'static str, name: &str| -> Vec<_> {
            parameter_values(query.as_bytes(), name.as_bytes()).collect()
        };
        assert_eq!(all("aid=1&id=2&id=3", "id"), [b"2", b"3"]);
        assert_eq!(all("id&x", "id"), [b""]);
        assert_eq!(all("%69d=1", "id"), [b"1"]);
        assert!(all("", "id").is_empty());
        assert_eq!(decode_form_value(b"a+b%2Bc").as_ref(), b"a b+c");
        assert_eq!(find_cookie(b"asid=1; sid=2", b"sid"), Some(&b"2"[..]));
        assert_eq!(find_cookie(b"user=ann ", b"user"), Some(&b"ann"[..]));
        assert_eq!(find_cookie(b"sid=2", b"id"), None);
    }
}
