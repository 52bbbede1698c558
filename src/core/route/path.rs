//! Normalizes paths. Routes compare normalized paths, so that a route that protects `/admin` cannot be bypassed with
//! `//admin`, `/a/../admin` or `/%61dmin`.

use std::borrow::Cow;

/// The file that a request for a folder gets.
pub const INDEX: &str = "index.html";
/// The endings of compressed files beside their original: zstd, Brotli and gzip.
pub const COMPRESSED_ENDINGS: [&str; 3] = [".zst", ".br", ".gz"];

/// Returns the path of a request target, without the query.
pub fn without_query(target: &[u8]) -> &[u8] {
    memchr::memchr(b'?', target).map_or(target, |question| &target[..question])
}

/// Returns a target or a URL as logs show it: without the query and without parameters such as `;jsessionid=1`, because
/// both often contain secrets.
pub fn without_secrets(target: &[u8]) -> Cow<'_, [u8]> {
    let path = memchr::memchr2(b'?', b'#', target).map_or(target, |end| &target[..end]);
    if path.contains(&b';') {
        Cow::Owned(remove_parameters(path))
    } else {
        Cow::Borrowed(path)
    }
}

/// Removes `;` and what follows from each segment, like servlet containers (Jakarta Servlet 6.0 section 3.5.2).
pub(super) fn remove_parameters(path: &[u8]) -> Vec<u8> {
    let names = path
        .split(|&byte| byte == b'/')
        .filter_map(|segment| segment.split(|&byte| byte == b';').next());
    names.collect::<Vec<_>>().join(&b'/')
}

/// Returns the value of a parameter in any segment of the path, as in `/cart;sid=1` (RFC 3986 section 3.3).
pub fn find_path_parameter<'a>(path: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let parameters = path
        .split(|&byte| byte == b'/')
        .flat_map(|segment| segment.split(|&byte| byte == b';').skip(1));
    parameters
        .into_iter()
        .find_map(|parameter| parameter.strip_prefix(name)?.strip_prefix(b"="))
}

/// Normalizes a path: decodes percent-encoded bytes and removes empty and dot segments (RFC 3986 sections 2.4 and
/// 5.2.4). A path that goes above the root ends at the root. Returns targets that are no path (`*`) unchanged.
pub fn normalize(path: &[u8]) -> Cow<'_, [u8]> {
    if is_normalized(path) {
        Cow::Borrowed(path)
    } else {
        Cow::Owned(remove_dot_segments(&decode(path)))
    }
}

fn is_normalized(path: &[u8]) -> bool {
    let mut before = 0;
    for &byte in path {
        if byte == b'%' || (before == b'/' && matches!(byte, b'/' | b'.')) {
            return false;
        }
        before = byte;
    }
    true
}

/// Returns whether a path has dot segments, encoded or not. Servers may disagree about the meaning of such a path.
pub fn has_dot_segments(path: &[u8]) -> bool {
    let is_dots = |segment: &[u8]| matches!(segment, b"." | b"..");
    !is_normalized(path) && decode(path).split(|&byte| byte == b'/').any(is_dots)
}

/// Decodes percent-encoded bytes. Leaves invalid sequences unchanged.
pub fn decode(text: &[u8]) -> Cow<'_, [u8]> {
    if memchr::memchr(b'%', text).is_none() {
        return Cow::Borrowed(text);
    }

    let digit = |byte: Option<&u8>| {
        byte.and_then(|&byte| char::from(byte).to_digit(16))
            .and_then(|n| u8::try_from(n).ok())
    };

    let mut out = Vec::with_capacity(text.len());
    let mut position = 0;
    while let Some(&byte) = text.get(position) {
        if byte == b'%'
            && let Some(high) = digit(text.get(position + 1))
            && let Some(low) = digit(text.get(position + 2))
        {
            out.push(high << 4 | low);
            position += 3;
        } else {
            out.push(byte);
            position += 1;
        }
    }
    Cow::Owned(out)
}

pub(super) fn remove_dot_segments(path: &[u8]) -> Vec<u8> {
    if path.first() != Some(&b'/') {
        return path.to_vec();
    }

    let mut out: Vec<u8> = Vec::with_capacity(path.len());
    let mut segments = path[1..].split(|&byte| byte == b'/').peekable();
    while let Some(segment) = segments.next() {
        let is_last = segments.peek().is_none();
        match segment {
            b"" | b"." => {}
            b".." => {
                let parent = out.iter().rposition(|&byte| byte == b'/').unwrap_or(0);
                out.truncate(parent);
            }
            segment => {
                out.push(b'/');
                out.extend_from_slice(segment);
            }
        }
        // A path whose last segment was removed is a folder: `/a/.` and `/a/b/..` become `/a/`.
        if is_last && matches!(segment, b"" | b"." | b"..") {
            out.push(b'/');
        }
    }
    out
}

/// Appends a normalized path to `out` in the form in which it can be sent: percent-encodes bytes that are not allowed
/// in a path (RFC 3986 section 3.3).
pub fn encode(path: &[u8], out: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789ABCDEF";
    for &byte in path {
        if byte.is_ascii_alphanumeric() || b"/-._~!$&'()*+,;=:@".contains(&byte) {
            out.push(byte);
        } else {
            out.extend_from_slice(&[b'%', HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
        }
    }
}

/// Returns a normalized path in the form in which it can be sent.
pub fn to_encoded(path: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(path.len());
    encode(path, &mut encoded);
    encoded
}

pub(super) fn has_capitals(path: &[u8]) -> bool {
    path.iter().any(u8::is_ascii_uppercase)
}

/// Returns `/a/` for `/a`, and `/a` for `/a/`. The root has no other form.
pub(super) fn with_other_end(path: &[u8]) -> Option<Vec<u8>> {
    match path.strip_suffix(b"/") {
        Some([]) => None,
        Some(rest) => Some(rest.to_vec()),
        None => Some([path, b"/"].concat()),
    }
}

/// Returns true if two normalized paths differ at most in their capitals and in a last slash.
pub(super) fn is_same_page(one: &[u8], other: &[u8]) -> bool {
    let [one, other] = [one, other].map(|path| path.strip_suffix(b"/").unwrap_or(path));
    one.eq_ignore_ascii_case(other)
}

/// Returns the normalized path of the file for a request target.
pub fn file_path(target: &[u8]) -> Cow<'_, [u8]> {
    let mut file = normalize(without_query(target));
    if file.ends_with(b"/") {
        file.to_mut().extend_from_slice(INDEX.as_bytes());
    }
    file
}

/// Returns the path of the original, if this is the path of a compressed copy.
pub(super) fn original_of(file: &[u8]) -> Option<&[u8]> {
    COMPRESSED_ENDINGS
        .iter()
        .find_map(|ending| file.strip_suffix(ending.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_parameters_are_found_by_their_full_name() {
        assert_eq!(find_path_parameter(b"/a;x=1/cart;sid=7;y", b"sid"), Some(&b"7"[..]));
        assert_eq!(find_path_parameter(b"/cart;asid=7", b"sid"), None);
        assert_eq!(find_path_parameter(b"/sid=7", b"sid"), None);
    }

    #[test]
    fn paths_are_decoded_and_normalized() {
        for (path, normalized) in [
            ("/", "/"),
            ("/a/b", "/a/b"),
            ("/a/", "/a/"),
            ("/a.b/c", "/a.b/c"),
            ("//admin", "/admin"),
            ("/a//b", "/a/b"),
            ("/./a", "/a"),
            ("/a/./b", "/a/b"),
            ("/a/.", "/a/"),
            ("/a/b/..", "/a/"),
            ("/a/../admin", "/admin"),
            ("/../../admin", "/admin"),
            ("/..", "/"),
            ("/%61dmin", "/admin"),
            ("/a/%2e%2E/admin", "/admin"),
            ("/a%2fb", "/a/b"),
            ("/a%2", "/a%2"),
            ("/a%zz", "/a%zz"),
            ("/.well-known/x", "/.well-known/x"),
            ("/...", "/..."),
            ("*", "*"),
        ] {
            assert_eq!(normalize(path.as_bytes()), path::from(normalized), "{path}");
        }
        assert!(
            matches!(normalize(b"/a/b"), Cow::Borrowed(_)),
            "a normalized path is not copied"
        );
    }

    #[test]
    fn encoded_dot_segments_are_detected() {
        for path in [
            "/a/../b",
            "/..",
            "/.",
            "/a/%2e%2E/b",
            "/a%2f..%2fb",
            "/a/.%2e",
            "/x/..%2f..%2fb",
        ] {
            assert!(has_dot_segments(path.as_bytes()), "{path}");
        }
        for path in ["/a/b", "//a", "/a%2fb", "/.well-known", "/...", "/a..", "/%61", "*"] {
            assert!(!has_dot_segments(path.as_bytes()), "{path}");
        }
    }

    mod path {
        pub(super) fn from(text: &str) -> std::borrow::Cow<'_, [u8]> {
            text.as_bytes().into()
        }
    }

    proptest::proptest! {
        #[test]
        fn normalized_paths_have_no_dot_or_empty_segments(path in "/[a./%2eE]{0,24}") {
            let normalized = normalize(path.as_bytes()).into_owned();
            let segments: Vec<&[u8]> = normalized.split(|&byte| byte == b'/').collect();
            proptest::prop_assert_eq!(normalized.first(), Some(&b'/'));
            proptest::prop_assert!(!segments.iter().any(|segment| matches!(*segment, b"." | b"..")));
            proptest::prop_assert!(!normalized.windows(2).any(|pair| pair == b"//"));
        }

        #[test]
        fn decoding_reverses_encoding(path in "/[a-z %ü]{0,12}") {
            let mut encoded = Vec::new();
            encode(path.as_bytes(), &mut encoded);
            proptest::prop_assert_eq!(decode(&encoded).into_owned(), path.into_bytes());
        }
    }
}
