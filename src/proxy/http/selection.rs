//! Applies the conditions and the range of a request to a static file or a stored response (RFC 9110 sections 13 and
//! 14).

use std::ops::Range;

use httpdate::HttpDate;

use super::fields::{Fields, list_elements};

/// Maximum number of ranges in a request. With more, the response is the whole body (RFC 9110 section 17.15).
const RANGES_MAX: usize = 64;

/// The values by which clients recognize a version of a body (RFC 9110 section 8.8).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Version<'a> {
    /// Value of `ETag`.
    pub(super) tag: Option<&'a [u8]>,
    /// Value of `Last-Modified`.
    pub(super) modified: Option<&'a [u8]>,
}

/// The part of a body that a request gets.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Selection {
    /// All of its bytes, with their number.
    Whole(u64),
    Part(Range<u64>),
    /// Several ranges, which a multipart body frames.
    Parts(Vec<Range<u64>>),
    NotModified,
    PreconditionFailed,
    /// Nothing, because the requested range is outside of the body.
    Unsatisfiable,
}

impl Selection {
    /// Evaluates the conditional headers and `Range` of a request, and returns what the client gets of a body of
    /// `length` bytes. `Range` counts only if `allows_ranges` is true.
    pub(super) fn new(request: &Fields, allows_ranges: bool, length: u64, version: Version<'_>) -> Self {
        // Returns `None` if the header is missing or invalid, or the body has no date.
        let is_modified_since = |name: &str| {
            let date = parse_date(field_value(request, name)?)?;
            Some(parse_date(version.modified?)? > date)
        };

        let fails_precondition = match field_value(request, "if-match") {
            Some(tags) => {
                let may_be_weak = false;
                !lists_tag(tags, version, may_be_weak)
            }
            None => is_modified_since("if-unmodified-since") == Some(true),
        };
        if fails_precondition {
            return Self::PreconditionFailed;
        }

        let is_unchanged = match field_value(request, "if-none-match") {
            Some(tags) => {
                let may_be_weak = true;
                lists_tag(tags, version, may_be_weak)
            }
            None => is_modified_since("if-modified-since") == Some(false),
        };
        if is_unchanged {
            return Self::NotModified;
        }

        match field_value(request, "range") {
            Some(range) if allows_ranges && passes_if_range(request, version) => Self::from_range(range, length),
            _ => Self::Whole(length),
        }
    }

    /// Decides for this value of `Range` and a body of this length.
    fn from_range(range: &[u8], length: u64) -> Self {
        let Some(ranges) = parse_ranges(range, length) else {
            return Self::Whole(length);
        };
        match &ranges[..] {
            [] => Self::Unsatisfiable,
            [range] => Self::Part(range.clone()),
            _ => Self::Parts(ranges),
        }
    }

    /// Returns the status of the response.
    pub(super) fn status(&self) -> u16 {
        match self {
            Self::Whole(_) => 200,
            Self::Part(_) | Self::Parts(_) => 206,
            Self::NotModified => 304,
            Self::PreconditionFailed => 412,
            Self::Unsatisfiable => 416,
        }
    }

    /// Returns the bytes that the response has, unless that has several parts.
    pub(super) fn bytes(&self) -> Range<u64> {
        match self {
            Self::Whole(length) => 0..*length,
            Self::Part(range) => range.clone(),
            Self::Parts(_) | Self::NotModified | Self::PreconditionFailed | Self::Unsatisfiable => 0..0,
        }
    }
}

/// Returns the first value of a field, unless it is empty.
fn field_value<'f>(request: &'f Fields, name: &str) -> Option<&'f [u8]> {
    request.first_value(name.as_bytes()).filter(|value| !value.is_empty())
}

fn parse_date(text: &[u8]) -> Option<HttpDate> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Returns true if a list of entity tags matches the version. A tag with a comma never matches, which only costs bytes.
fn lists_tag(list: &[u8], version: Version<'_>, may_be_weak: bool) -> bool {
    fn without_weakness(tag: &[u8]) -> &[u8] {
        tag.strip_prefix(b"W/").unwrap_or(tag)
    }

    list_elements([list].into_iter()).any(|listed| match version.tag {
        _ if listed == b"*" => true,
        Some(tag) if may_be_weak => without_weakness(tag) == without_weakness(listed),
        Some(tag) => tag == listed && !tag.starts_with(b"W/"),
        None => false,
    })
}

/// Returns false if `If-Range` shows that the client may have the rest of another body.
fn passes_if_range(request: &Fields, version: Version<'_>) -> bool {
    let Some(named) = field_value(request, "if-range") else {
        return true;
    };
    !named.starts_with(b"W/") && [version.tag, version.modified].contains(&Some(named))
}

/// Parses a `Range` header for a body of `length` bytes. Returns the satisfiable ranges, merged so that no byte is sent
/// twice. Returns `None` if the header has to be ignored.
fn parse_ranges(value: &[u8], length: u64) -> Option<Vec<Range<u64>>> {
    let (unit, list) = value.split_at_checked("bytes=".len())?;
    let elements = || list_elements([list].into_iter());
    let is_supported = unit.eq_ignore_ascii_case(b"bytes=") && (1..=RANGES_MAX).contains(&elements().count());
    if !is_supported {
        return None;
    }

    let mut ranges = Vec::new();
    for element in elements() {
        let range = parse_range(std::str::from_utf8(element).ok()?, length)?;
        // `Content-Range` cannot describe zero bytes, so `bytes=0-` for an empty file gets an ordinary response.
        let is_all_of_empty_file = length == 0 && range.start == 0;
        if is_all_of_empty_file {
            return None;
        }
        if !range.is_empty() {
            add_range(&mut ranges, range);
        }
    }
    Some(ranges)
}

/// Returns one range, which is empty if the file has none of its bytes. `None`: it is invalid.
fn parse_range(text: &str, length: u64) -> Option<Range<u64>> {
    match text.split_once('-')? {
        ("", count) => Some(length.saturating_sub(parse_position(count)?)..length),
        (first, "") => Some(parse_position(first)?..length),
        (first, last) => {
            let first = parse_position(first)?;
            let last = parse_position(last)?;
            (first <= last).then_some(first..last.saturating_add(1).min(length))
        }
    }
}

/// Reads a number of any size. One that overflows is beyond the end of every file.
fn parse_position(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(u64::MAX))
}

/// Adds a range, and merges it with those that it touches. The order stays that of the request.
fn add_range(ranges: &mut Vec<Range<u64>>, mut new: Range<u64>) {
    let mut place = ranges.len();
    while let Some(index) = ranges
        .iter()
        .position(|range| range.start <= new.end && new.start <= range.end)
    {
        let touched = ranges.remove(index);
        new = touched.start.min(new.start)..touched.end.max(new.end);
        place = place.min(index);
    }
    ranges.insert(place, new);
}

/// Returns the value of `Content-Range` for a part of a body of this length.
pub(super) fn content_range(range: &Range<u64>, length: u64) -> String {
    format!("bytes {}-{}/{}", range.start, range.end - 1, length)
}

#[cfg(test)]
mod tests {
    use super::Selection::{NotModified, Part, Parts, PreconditionFailed, Unsatisfiable, Whole};
    use super::*;

    const TAG: &str = "\"3b9aca00.00000007-a\"";
    const THEN: &str = "Sun, 09 Sep 2001 01:46:40 GMT";
    const EARLIER: &str = "Sun, 09 Sep 2001 01:46:39 GMT";

    /// Returns the selection from a file of 10 bytes.
    fn select(request: &[(&str, &str)]) -> Selection {
        let mut fields = Fields::default();
        request
            .iter()
            .for_each(|(name, value)| fields.push(name.as_bytes(), value.as_bytes()));
        Selection::new(
            &fields,
            true,
            10,
            Version {
                tag: Some(TAG.as_bytes()),
                modified: Some(THEN.as_bytes()),
            },
        )
    }

    #[test]
    fn every_form_of_a_range_is_served() {
        for (range, expected) in [
            ("bytes=0-5", Part(0..6)),
            ("bytes=5-", Part(5..10)),
            ("bytes=-3", Part(7..10)),
            ("bytes=-10", Part(0..10)),
            ("Bytes=0-0", Part(0..1)),
            ("bytes= 1-2 ", Part(1..3)),
            ("bytes=9-18446744073709551615", Part(9..10)),
            ("bytes=-11", Part(0..10)),
            ("bytes=1-99999999999999999999", Part(1..10)),
            ("bytes=,2-3,", Part(2..4)),
            ("bytes=2-3,40-", Part(2..4)),
            ("bytes=1-2,6-7,3-6", Part(1..8)),
            ("bytes=0-0,-1", Parts(vec![0..1, 9..10])),
            ("bytes= 7-8, 1-2, 8-", Parts(vec![7..10, 1..3])),
            ("bytes=10-11,99999999999999999999-", Unsatisfiable),
            ("bytes=10-", Unsatisfiable),
            ("bytes=10-20", Unsatisfiable),
            ("bytes=-0", Unsatisfiable),
        ] {
            assert_eq!(select(&[("Range", range)]), expected, "{range}");
        }
        let ignored = [
            "items=0-5",
            "bytes=abc",
            "bytes=5-2",
            "bytes=0-1,4-3",
            "bytes=-",
            "bytes=",
            "0-5",
            "",
        ];
        for range in ignored
            .into_iter()
            .chain(["bytes=+1-2", &format!("bytes={}", "1-2,".repeat(65))])
        {
            assert_eq!(select(&[("Range", range)]), Whole(10), "{range}");
        }
    }

    #[test]
    fn conditions_apply_in_the_order_of_the_standard() {
        let (weak, list) = (format!("W/{TAG}"), format!("\"a\", {TAG}"));
        let range = ("Range", "bytes=2-");
        for (request, expected) in [
            (&[("If-Match", &*list)][..], Whole(10)),
            (&[("If-Match", "*")], Whole(10)),
            (&[("If-Match", &weak)], PreconditionFailed),
            (&[("If-Match", "\"a\""), ("If-None-Match", TAG)], PreconditionFailed),
            (&[("If-Match", TAG), ("If-Unmodified-Since", EARLIER)], Whole(10)),
            (&[("If-Unmodified-Since", EARLIER)], PreconditionFailed),
            (&[("If-Unmodified-Since", THEN)], Whole(10)),
            (&[("If-None-Match", &weak)], NotModified),
            (&[("If-None-Match", "*"), range], NotModified),
            (&[("If-None-Match", "\"a\""), ("If-Modified-Since", THEN)], Whole(10)),
            (&[("If-Modified-Since", THEN)], NotModified),
            (&[("If-Modified-Since", EARLIER)], Whole(10)),
            (&[("If-Modified-Since", "yesterday")], Whole(10)),
            (&[("If-Range", TAG), range], Part(2..10)),
            (&[("If-Range", THEN), range], Part(2..10)),
            (&[("If-Range", &weak), range], Whole(10)),
            (&[("If-Range", EARLIER), ("Range", "bytes=20-")], Whole(10)),
        ] {
            assert_eq!(select(request), expected, "{request:?}");
        }
    }
}
