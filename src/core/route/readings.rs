//! The paths that common servers may read in a path that is not normalized. A route that protects `/admin/*` must also
//! stop `/admin;x/users` and `/a/..;/admin/users` (Tomcat), and `/admin\users` and `//x/admin/users` (Node.js).
//! For Express, `/pub%2Fa` is one segment, and so not below an open `/pub`.

use super::path::{decode, remove_dot_segments, remove_parameters, without_query};
use crate::model::bounds::TARGET_BYTES_MAX;

/// Maximum total length of the readings of a path, which limits the work for one request.
const READINGS_BYTES_MAX: usize = 16 * TARGET_BYTES_MAX;

/// A function that changes a path.
type Step = fn(&[u8]) -> Vec<u8>;

/// Changes that a server may or may not make to a path, in this order, before it decodes the path and after that.
const STEPS: [Step; 4] = [
    replace_backslashes,
    remove_authority,
    remove_parameters,
    resolve_like_url,
];

/// Returns whether servers may read another path than `normalized` in the target that they get. Does not allocate.
pub fn has_readings(normalized: &[u8], target: &[u8]) -> bool {
    memchr::memchr2(b';', b'\\', normalized).is_some()
        || matches!(target, [b'/', b'/', ..])
        || find_encoded_slash(without_query(target)).is_some()
}

fn find_encoded_slash(path: &[u8]) -> Option<usize> {
    memchr::memchr_iter(b'%', path).find(|&at| matches!(path[at + 1..], [b'2', b'f' | b'F', ..]))
}

/// Decodes a path like routers that first split it into segments, for which `%2F` is no slash.
pub fn decode_except_slashes(path: &[u8]) -> Vec<u8> {
    const ENCODED_SLASH: &[u8] = b"%2F";

    let mut decoded = Vec::with_capacity(path.len());
    let mut rest = path;
    while let Some(at) = find_encoded_slash(rest) {
        decoded.extend_from_slice(&decode(&rest[..at]));
        decoded.extend_from_slice(ENCODED_SLASH);
        rest = &rest[at + ENCODED_SLASH.len()..];
    }

    decoded.extend_from_slice(&decode(rest));
    decoded
}

/// Returns the decoded paths that servers may read in a path; `None` if there are too many.
pub fn find_paths(path: &[u8]) -> Option<Vec<Vec<u8>>> {
    let before_decoding = apply_steps(vec![path.to_vec()])?;
    let decoded = before_decoding
        .iter()
        .flat_map(|path| [decode(path).into_owned(), decode_except_slashes(path)]);
    let paths = apply_steps(decoded.collect())?;

    // Some routers of applications compare a path with its dot segments.
    let last_steps: [Step; 3] = [remove_dot_segments, resolve_like_servlet, merge_slashes];
    let readings = paths.iter().flat_map(|path| last_steps.map(|step| step(path)));
    Some(without_duplicates(readings.collect()))
}

/// Returns the decoded host and port that a URL parser reads in a path such as `//wiki.example/start`.
pub fn find_authority(path: &[u8]) -> Option<Vec<u8>> {
    let path = replace_backslashes(path);
    let (authority, _) = split_authority(&path)?;
    let host_and_port = authority.rsplit(|&byte| byte == b'@').next()?;
    Some(decode(host_and_port).into_owned())
}

/// Returns the results of all combinations of [`STEPS`]; `None` if there are too many.
fn apply_steps(mut paths: Vec<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
    for step in STEPS {
        paths = without_duplicates(paths.into_iter().flat_map(|path| [step(&path), path]).collect());
        if paths.iter().map(Vec::len).sum::<usize>() > READINGS_BYTES_MAX {
            return None;
        }
    }
    Some(paths)
}

fn without_duplicates(mut paths: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    paths.sort_unstable();
    paths.dedup();
    paths
}

/// Reads `\` as `/`, like URL parsers (WHATWG URL section 4.4) and Windows.
fn replace_backslashes(path: &[u8]) -> Vec<u8> {
    path.iter()
        .map(|&byte| if byte == b'\\' { b'/' } else { byte })
        .collect()
}

/// Splits a path that begins with two or more slashes into an authority and the rest, like a relative URL.
fn split_authority(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = path.strip_prefix(b"//")?;
    let rest = &rest[rest.iter().position(|&byte| byte != b'/')?..];
    Some(memchr::memchr(b'/', rest).map_or((rest, &b"/"[..]), |slash| rest.split_at(slash)))
}

fn remove_authority(path: &[u8]) -> Vec<u8> {
    split_authority(path).map_or(path, |(_, rest)| rest).to_vec()
}

/// Resolves dot segments like URL parsers, for which an empty segment counts, and `%2F` does not end one.
fn resolve_like_url(path: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(path.len());
    let mut is_folder = false;
    for segment in path.split(|&byte| byte == b'/').skip(1) {
        let decoded = decode(segment);
        is_folder = matches!(&*decoded, b"." | b"..");
        if !is_folder {
            out.push(b'/');
            out.extend_from_slice(segment);
        } else if decoded.len() == 2 {
            out.truncate(memchr::memrchr(b'/', &out).unwrap_or(0));
        }
    }

    if is_folder {
        out.push(b'/');
    }
    out
}

/// Resolves dot segments like servlet containers, for which `/a/.` and `/a/b/..` are `/a`, and not `/a/`.
fn resolve_like_servlet(path: &[u8]) -> Vec<u8> {
    let mut out = remove_dot_segments(path);
    if out.len() > 1 && (path.ends_with(b"/.") || path.ends_with(b"/..")) {
        out.pop();
    }
    out
}

/// Removes the empty segments of a path.
pub fn merge_slashes(path: &[u8]) -> Vec<u8> {
    let mut out = path.to_vec();
    out.dedup_by(|byte, before| *byte == b'/' && *before == b'/');
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::path::{has_dot_segments, normalize};

    #[test]
    fn a_path_has_the_readings_of_all_common_servers() {
        for (path, expected) in [
            ("/a/b%20c", "/a/b c"),
            ("/a;x/b", "/a/b,/a;x/b"),
            ("/a%3Bx/b", "/a/b,/a;x/b"),
            ("/a;x%2Fy/b", "/a/b,/a/y/b,/a;x%2Fy/b,/a;x/y/b"),
            ("/%61%2fb", "/a%2Fb,/a/b"),
            ("/a/%2e%2e;/b", "/a/../b,/a/..;/b,/b"),
            ("/a/.;", "/a,/a/,/a/.,/a/.;"),
            ("/a/..;", "/,/a/..,/a/..;"),
            ("/a%5cb", "/a/b,/a\\b"),
            ("///x/a", "/a,/x/a"),
            ("//x", "/,/x"),
            ("/\\x/a", "/\\x/a,/a,/x/a"),
            ("/a//..\\b", "/a/../b,/a/..\\b,/a/b,/b"),
            (
                "/a%2fb\\..\\c",
                "/a%2Fb/../c,/a%2Fb\\..\\c,/a/b/../c,/a/b\\..\\c,/a/c,/c",
            ),
        ] {
            assert_eq!(
                String::from_utf8(find_paths(path.as_bytes()).unwrap().join(&b',')).unwrap(),
                expected,
                "{path}"
            );
        }
    }

    #[test]
    fn a_path_may_name_a_host() {
        for (path, authority) in [
            ("//%61:1/b", Some("a:1")),
            ("/\\/u@v@a\\b", Some("a")),
            ("/a//b", None),
            ("//", None),
        ] {
            assert_eq!(
                find_authority(path.as_bytes()).as_deref(),
                authority.map(str::as_bytes),
                "{path}"
            );
        }
    }

    #[test]
    fn only_long_paths_have_too_many_readings() {
        let path = "//a\\b/c;d%3Be/f%3Bg/h\\..;/i%5C..%5Cj\\..\\k";
        assert!(find_paths(path.as_bytes()).is_some());
        assert_eq!(find_paths(path.repeat(TARGET_BYTES_MAX / path.len()).as_bytes()), None);
    }

    proptest::proptest! {
        #[test]
        fn an_ordinary_path_has_one_reading(path in r"/(a|b|/|\.|;|\\|%2f|%2F|%2e|%3b|%5c|%20){0,6}") {
            let (path, normalized) = (path.as_bytes(), normalize(path.as_bytes()));
            // Nodes get no dot segments.
            if !has_dot_segments(path) && !has_readings(&normalized, path) {
                proptest::prop_assert_eq!(find_paths(path), Some(vec![normalized.to_vec()]));
            }
        }
    }
}
