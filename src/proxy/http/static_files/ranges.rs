//! Reads the header `Range`, and frames a response with several ranges (RFC 9110 sections 14.1.2 and 14.6).

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::file::StaticFile;
use crate::http::fields::list_elements;

/// Maximum number of ranges in a request. With more, the response is the whole file (RFC 9110 section 17.15).
const RANGES_MAX: usize = 64;

/// Parses a `Range` header for a file of `length` bytes. Returns the satisfiable ranges, merged so that no byte is sent
/// twice. Returns `None` if the header has to be ignored.
pub(super) fn parse_ranges(value: &[u8], length: u64) -> Option<Vec<Range<u64>>> {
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

/// Returns the value of `Content-Range` for a part of a file.
pub(super) fn content_range(range: &Range<u64>, file: &StaticFile) -> String {
    format!("bytes {}-{}/{}", range.start, range.end - 1, file.length)
}

/// A body of the type `multipart/byteranges`.
pub(super) struct Multipart {
    /// Value of `Content-Type`.
    pub(super) media_type: String,
    pub(super) parts: VecDeque<BodyPart>,
}

/// A delimiter with its header fields, and the bytes of the file that follow it.
pub(super) struct BodyPart {
    pub(super) head: Bytes,
    pub(super) range: Range<u64>,
}

impl Multipart {
    /// Frames ranges of a file. `boundary` is random, so that the file does not contain it.
    pub(super) fn new(file: &StaticFile, ranges: &[Range<u64>], boundary: u64) -> Self {
        let boundary = format!("{boundary:016x}");

        let mut parts = VecDeque::with_capacity(ranges.len() + 1);
        for range in ranges {
            let fields = format!(
                "Content-Type: {}\r\nContent-Range: {}",
                file.media_type,
                content_range(range, file)
            );
            let head = format!("\r\n--{boundary}\r\n{fields}\r\n\r\n");
            parts.push_back(BodyPart {
                head: head.into(),
                range: range.clone(),
            });
        }
        parts.push_back(BodyPart {
            head: format!("\r\n--{boundary}--\r\n").into(),
            range: 0..0,
        });

        Self {
            media_type: format!("multipart/byteranges; boundary={boundary}"),
            parts,
        }
    }

    /// Returns the length of the body in bytes.
    pub(super) fn length(&self) -> u64 {
        self.parts
            .iter()
            .map(|part| part.head.len() as u64 + (part.range.end - part.range.start))
            .sum()
    }
}
