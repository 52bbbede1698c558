//! Applies the conditions and the range of a request to a static file (RFC 9110 sections 13 and 14).

use std::ops::Range;

use httpdate::HttpDate;

use super::file::{StaticFile, Validators};
use super::ranges::{content_range, parse_ranges};
use crate::http::fields::{Fields, list_elements};

/// The part of a static file that a request gets.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Selection {
    /// All of its bytes, with their number.
    Whole(u64),
    Part(Range<u64>),
    /// Several ranges, which a multipart body frames.
    Parts(Vec<Range<u64>>),
    NotModified,
    PreconditionFailed,
    /// Nothing, because the requested range is outside of the file.
    Unsatisfiable,
}

impl Selection {
    /// Evaluates the conditional headers and `Range` of a request, and returns what the client gets of a file of
    /// `length` bytes. `Range` counts only if `allows_ranges` is true.
    pub(super) fn new(request: &Fields, allows_ranges: bool, length: u64, validators: Option<&Validators>) -> Self {
        // Returns `None` if the header is missing or invalid, or the file has no date.
        let is_modified_since = |name: &str| {
            let date: HttpDate = std::str::from_utf8(field_value(request, name)?).ok()?.parse().ok()?;
            Some(validators?.modified > date)
        };

        let fails_precondition = match field_value(request, "if-match") {
            Some(tags) => {
                let may_be_weak = false;
                !lists_tag(tags, validators, may_be_weak)
            }
            None => is_modified_since("if-unmodified-since") == Some(true),
        };
        if fails_precondition {
            return Self::PreconditionFailed;
        }

        let is_unchanged = match field_value(request, "if-none-match") {
            Some(tags) => {
                let may_be_weak = true;
                lists_tag(tags, validators, may_be_weak)
            }
            None => is_modified_since("if-modified-since") == Some(false),
        };
        if is_unchanged {
            return Self::NotModified;
        }

        match field_value(request, "range") {
            Some(range) if allows_ranges && passes_if_range(request, validators) => Self::from_range(range, length),
            _ => Self::Whole(length),
        }
    }

    /// Decides for this value of `Range` and a file of this length.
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

    /// Returns the bytes of the file that are the body of the response, unless that has several parts.
    pub(super) fn bytes(&self) -> Range<u64> {
        match self {
            Self::Whole(length) => 0..*length,
            Self::Part(range) => range.clone(),
            Self::Parts(_) | Self::NotModified | Self::PreconditionFailed | Self::Unsatisfiable => 0..0,
        }
    }

    /// Adds the header fields that describe this part of a file to a response.
    pub(super) fn add_fields(&self, file: &StaticFile, fields: &mut Fields) {
        let mut add = |name: &str, value: &str| fields.push(name.as_bytes(), value.as_bytes());
        match self {
            Self::PreconditionFailed => return,
            Self::Parts(_) | Self::NotModified => {}
            Self::Unsatisfiable => add("Content-Range", &format!("bytes */{}", file.length)),
            Self::Whole(_) | Self::Part(_) => {
                add("Content-Type", &file.media_type);
                if let Some(encoding) = file.encoding {
                    add("Content-Encoding", encoding.name());
                }
            }
        }
        if let Self::Part(range) = self {
            add("Content-Range", &content_range(range, file));
        }

        add("Accept-Ranges", "bytes");
        add("Vary", "accept-encoding");
        if let Some(validators) = &file.validators {
            add("Last-Modified", &validators.modified_text);
            add("ETag", &validators.tag);
        }
    }
}

/// Returns the first value of a field, unless it is empty.
fn field_value<'f>(request: &'f Fields, name: &str) -> Option<&'f [u8]> {
    request.first_value(name.as_bytes()).filter(|value| !value.is_empty())
}

/// Returns true if a list of entity tags matches the file. The tags of files contain no comma.
fn lists_tag(list: &[u8], validators: Option<&Validators>, may_be_weak: bool) -> bool {
    list_elements([list].into_iter()).any(|item| {
        let tag = match item.strip_prefix(b"W/") {
            Some(tag) if may_be_weak => tag,
            _ => item,
        };
        tag == b"*" || validators.is_some_and(|file| file.tag.as_bytes() == tag)
    })
}

/// Returns false if `If-Range` shows that the client has the rest of another file.
fn passes_if_range(request: &Fields, validators: Option<&Validators>) -> bool {
    let Some(named) = field_value(request, "if-range") else {
        return true;
    };
    validators.is_some_and(|file| named == file.tag.as_bytes() || named == file.modified_text.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
            Some(&Validators::new(Duration::new(1_000_000_000, 7), 10)),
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
