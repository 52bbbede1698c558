//! Encodes records, for the disk and for other peers.
//!
//! Samples of one moment are stored by column and compressed, so that a node with steady traffic takes a few bytes. The
//! first byte is the format of the rest; later versions may add formats.
//!
//! The column `observed_s` precedes the others in a skippable frame of zstd (RFC 8878, section 3.1.2), which releases
//! without that column ignore. A record in which all nodes were observed for the whole interval has no such frame.

use std::str::FromStr;

use evenkeel_cluster::wire::{decode_borrowed, write_record};
use evenkeel_core::model::bounds::{HISTORY_RECORD_BYTES_MAX, HISTORY_VALUE_BYTES_MAX};
use evenkeel_core::model::{IdError, NodeId, NodeSample, PoolName, RegionName};
use serde::{Deserialize, Serialize};

/// Maximum number of samples in a record. More would save little space, and a query for one node has to read the whole
/// record.
const ROWS_MAX: usize = 64;
/// The fastest level of compression. Higher levels save little with such small records.
const LEVEL: i32 = 1;

/// The formats of a record, as its first byte.
const COLUMNS: u8 = 1;
const JSON: u8 = 2;
const JSON_COMPRESSED: u8 = 3;

/// The first bytes of a skippable frame. Its length follows in four bytes, the least significant first.
const SKIPPABLE_FRAME: [u8; 4] = 0x184D_2A50_u32.to_le_bytes();

/// The bytes are not a valid record, or one of a later version.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid history record: {0}")]
pub struct RecordError(String);

impl RecordError {
    fn new(why: &impl ToString) -> Self {
        Self(why.to_string())
    }
}

/// Samples of the same time and interval. Numbers with a fraction are stored in hundredths. Names are parsed only on
/// demand, because most queries need one of a thousand nodes.
#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
struct SampleColumns<'r> {
    interval_s: u32,
    #[serde(borrow)]
    pools: Vec<&'r str>,
    regions: Vec<&'r str>,
    nodes: Vec<&'r str>,
    /// The index in `pools` for each sample.
    pool: Vec<u16>,
    region: Vec<u16>,
    requests: Vec<u64>,
    errors: Vec<u64>,
    bytes: Vec<u64>,
    connections_mean: Vec<Option<u32>>,
    connections_max: Vec<Option<u32>>,
    latency_ms: Vec<Option<u32>>,
    response_ms: Vec<Option<u32>>,
    health_score: Vec<Option<u32>>,
    cpu_percent: Vec<Option<u32>>,
    memory_mb: Vec<Option<u32>>,
    up_percent: Vec<Option<u32>>,
    /// The content of the skippable frame; empty without one.
    #[serde(skip)]
    observed_s: Vec<Option<u32>>,
}

/// Encodes samples as records, each with the id of its last node. The samples must have the same time and interval, and
/// be sorted by node.
pub(super) fn encode_samples(samples: &[NodeSample]) -> Vec<(NodeId, Vec<u8>)> {
    let mut records = Vec::new();
    for part in samples.chunks(ROWS_MAX) {
        encode_chunk(part, &mut records);
    }
    records
}

/// Returns the number of records for these samples, without encoding them. Very long names may take more records.
pub(super) fn record_count(samples: &[NodeSample]) -> usize {
    samples.len().div_ceil(ROWS_MAX)
}

fn encode_chunk(part: &[NodeSample], records: &mut Vec<(NodeId, Vec<u8>)>) {
    let Some(last) = part.last() else { return };
    match SampleColumns::from_samples(part).to_record() {
        Some(bytes) if bytes.len() <= HISTORY_VALUE_BYTES_MAX || part.len() == 1 => {
            records.push((last.node.clone(), bytes));
        }
        _ if part.len() > 1 => {
            let (first, second) = part.split_at(part.len() / 2);
            encode_chunk(first, records);
            encode_chunk(second, records);
        }
        _ => {}
    }
}

/// The way in which the names of nodes are read from a record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum NodeNameMode {
    /// Each sample has the id of its node.
    Each,
    /// All samples have the id of the first node, which saves parsing. For callers that add samples up and do not use
    /// the ids.
    First,
}

/// Decodes the samples of a record for which `is_wanted` returns true.
pub(super) fn decode_samples(
    at_ms: u64,
    bytes: &[u8],
    names: NodeNameMode,
    is_wanted: impl Fn(&str, &PoolName, &RegionName) -> bool,
) -> Result<Vec<NodeSample>, RecordError> {
    let Some((&COLUMNS, frames)) = bytes.split_first() else {
        return Err(RecordError::new(&"unknown format"));
    };
    let plain = decompress(frames)?;
    let mut columns: SampleColumns<'_> =
        decode_borrowed::<_, HISTORY_RECORD_BYTES_MAX>(&plain).map_err(|error| RecordError::new(&error))?;
    columns.observed_s = decode_observed_seconds(frames).unwrap_or_default();
    columns.to_samples(at_ms, names, is_wanted)
}

/// Decodes the column `observed_s` from the frames of a record; `None` if the record does not have it.
fn decode_observed_seconds(frames: &[u8]) -> Option<Vec<Option<u32>>> {
    let (length, rest) = frames.strip_prefix(&SKIPPABLE_FRAME)?.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    decode_borrowed::<_, HISTORY_RECORD_BYTES_MAX>(rest.get(..length)?).ok()
}

impl<'r> SampleColumns<'r> {
    fn to_record(&self) -> Option<Vec<u8>> {
        let mut record = vec![COLUMNS];
        if self.observed_s.iter().any(Option::is_some) {
            let column = write_record::<HISTORY_RECORD_BYTES_MAX>(&self.observed_s).ok()?;
            record.extend_from_slice(&SKIPPABLE_FRAME);
            record.extend_from_slice(&u32::try_from(column.len()).ok()?.to_le_bytes());
            record.extend_from_slice(&column);
        }

        let plain = write_record::<HISTORY_RECORD_BYTES_MAX>(self).ok()?;
        record.extend(zstd::bulk::compress(&plain, LEVEL).ok()?);
        Some(record)
    }

    fn from_samples(samples: &'r [NodeSample]) -> Self {
        let mut columns = Self {
            interval_s: samples.first().map_or(0, |sample| sample.interval_s),
            ..Self::default()
        };

        for sample in samples {
            columns
                .pool
                .push(find_or_add_name(&mut columns.pools, sample.pool.as_str()));
            columns
                .region
                .push(find_or_add_name(&mut columns.regions, sample.region.as_str()));
            columns.nodes.push(sample.node.as_str());
            columns.requests.push(sample.requests);
            columns.errors.push(sample.errors);
            columns.bytes.push(sample.bytes);
            columns
                .connections_mean
                .push(sample.connections_mean.map(to_hundredths));
            columns.connections_max.push(sample.connections_max);
            columns.latency_ms.push(sample.latency_ms.map(to_hundredths));
            columns.response_ms.push(sample.response_ms.map(to_hundredths));
            columns.health_score.push(sample.health_score.map(to_hundredths));
            columns.cpu_percent.push(sample.cpu_percent.map(to_hundredths));
            columns.memory_mb.push(sample.memory_mb.map(to_hundredths));
            columns.up_percent.push(sample.up_percent.map(to_hundredths));
            columns.observed_s.push(sample.observed_s);
        }
        columns
    }

    /// Returns a sample for each row whose node, pool and region `is_wanted` accepts.
    fn to_samples(
        &self,
        at_ms: u64,
        names: NodeNameMode,
        is_wanted: impl Fn(&str, &PoolName, &RegionName) -> bool,
    ) -> Result<Vec<NodeSample>, RecordError> {
        let pools: Vec<PoolName> = parse_names(&self.pools)?;
        let regions: Vec<RegionName> = parse_names(&self.regions)?;

        let mut samples: Vec<NodeSample> = Vec::new();
        for (row, node_name) in self.nodes.iter().enumerate() {
            let pool_index = *column_value(&self.pool, row)?;
            let pool = column_value(&pools, usize::from(pool_index))?;
            let region_index = *column_value(&self.region, row)?;
            let region = column_value(&regions, usize::from(region_index))?;
            if !is_wanted(node_name, pool, region) {
                continue;
            }

            let node: NodeId = match samples.first() {
                // In this mode the caller ignores the ids, so only the first name is parsed.
                Some(first) if names == NodeNameMode::First => first.node.clone(),
                _ => node_name.parse().map_err(|error| RecordError::new(&error))?,
            };
            samples.push(self.read_sample(row, node, pool, region, at_ms)?);
        }
        Ok(samples)
    }

    /// Returns a sample with the measurements in one row.
    fn read_sample(
        &self,
        row: usize,
        node: NodeId,
        pool: &PoolName,
        region: &RegionName,
        at_ms: u64,
    ) -> Result<NodeSample, RecordError> {
        Ok(NodeSample {
            node,
            pool: pool.clone(),
            region: region.clone(),
            at_ms,
            interval_s: self.interval_s,
            requests: *column_value(&self.requests, row)?,
            errors: *column_value(&self.errors, row)?,
            bytes: *column_value(&self.bytes, row)?,
            connections_mean: column_fraction(&self.connections_mean, row)?,
            connections_max: *column_value(&self.connections_max, row)?,
            latency_ms: column_fraction(&self.latency_ms, row)?,
            response_ms: column_fraction(&self.response_ms, row)?,
            health_score: column_fraction(&self.health_score, row)?,
            cpu_percent: column_fraction(&self.cpu_percent, row)?,
            memory_mb: column_fraction(&self.memory_mb, row)?,
            up_percent: column_fraction(&self.up_percent, row)?,
            observed_s: self.observed_s.get(row).copied().flatten(),
        })
    }
}

/// Returns a value of a column, or an error if the column is too short.
fn column_value<T>(column: &[T], row: usize) -> Result<&T, RecordError> {
    column
        .get(row)
        .ok_or_else(|| RecordError::new(&"a column is too short"))
}

/// Returns a value of a column that stores hundredths; `None`: nothing was measured.
fn column_fraction(column: &[Option<u32>], row: usize) -> Result<Option<f64>, RecordError> {
    let hundredths = *column_value(column, row)?;
    Ok(hundredths.map(|hundredths| f64::from(hundredths) / 100.0))
}

fn parse_names<T: FromStr<Err = IdError>>(names: &[&str]) -> Result<Vec<T>, RecordError> {
    names
        .iter()
        .map(|name| name.parse().map_err(|error: IdError| RecordError::new(&error)))
        .collect()
}

/// Returns the index of a name in a list, and appends the name if it is missing.
fn find_or_add_name<'n>(names: &mut Vec<&'n str>, name: &'n str) -> u16 {
    let index = names.iter().position(|existing| *existing == name).unwrap_or_else(|| {
        names.push(name);
        names.len() - 1
    });
    // A record has at most `ROWS_MAX` rows, so the index fits.
    u16::try_from(index).unwrap_or(u16::MAX)
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it saturates, and nothing here is below 0"
)]
fn to_hundredths(number: f64) -> u32 {
    (number * 100.0).round() as u32
}

/// Encodes any other value as a record.
pub(super) fn encode_json(value: &impl Serialize) -> Option<Vec<u8>> {
    let json = serde_json::to_vec(value)
        .ok()
        .filter(|json| json.len() < HISTORY_RECORD_BYTES_MAX)?;
    if json.len() < HISTORY_VALUE_BYTES_MAX {
        return Some([&[JSON], &json[..]].concat());
    }
    compress_record(JSON_COMPRESSED, &json)
}

/// Decodes a record of [`encode_json`].
pub(super) fn decode_json<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, RecordError> {
    match bytes.split_first() {
        Some((&JSON, json)) => serde_json::from_slice(json).map_err(|error| RecordError::new(&error)),
        Some((&JSON_COMPRESSED, rest)) => {
            serde_json::from_slice(&decompress(rest)?).map_err(|error| RecordError::new(&error))
        }
        _ => Err(RecordError::new(&"unknown format")),
    }
}

/// Returns false if a record of [`encode_json`] certainly lacks a name. This is much faster than decoding the record.
pub(super) fn may_contain_name(record: &[u8], name: &str) -> bool {
    match record.split_first() {
        Some((&JSON, json)) => str::from_utf8(json).is_ok_and(|json| json.contains(name)),
        _ => true,
    }
}

fn compress_record(format: u8, bytes: &[u8]) -> Option<Vec<u8>> {
    let mut record = vec![format];
    record.extend(zstd::bulk::compress(bytes, LEVEL).ok()?);
    Some(record)
}

fn decompress(bytes: &[u8]) -> Result<Vec<u8>, RecordError> {
    // Nearly all records fit into a small buffer. For a large one, the allocator reserves megabytes in each thread.
    const USUAL_BYTES: usize = 8 * 1024;
    zstd::bulk::decompress(bytes, USUAL_BYTES)
        .or_else(|_| zstd::bulk::decompress(bytes, HISTORY_RECORD_BYTES_MAX))
        .map_err(|error| RecordError::new(&error))
}

#[cfg(test)]
pub(super) mod tests {
    use evenkeel_core::report::round_hundredths;
    use proptest::prelude::*;

    use super::*;

    /// A sample of a node with some traffic.
    pub(in crate::history) fn sample(number: usize, at_ms: u64) -> NodeSample {
        let n = number as u64;
        NodeSample {
            node: format!("web-{number:04}").parse().unwrap(),
            pool: "web".parse().unwrap(),
            region: if number.is_multiple_of(2) { "eu-west" } else { "us-east" }
                .parse()
                .unwrap(),
            at_ms,
            interval_s: 30,
            requests: 700 + n * 7 % 100,
            errors: u64::from(number % 50 == 3),
            bytes: 1_234_567 + n * 7_919 % 100_000,
            connections_mean: Some(3.25 + (n % 10) as f64),
            connections_max: Some(9 + u32::try_from(n % 5).unwrap()),
            latency_ms: Some(round_hundredths(0.37 + (n % 100) as f64 / 100.0)),
            response_ms: Some(12.5 + (n % 30) as f64),
            health_score: Some(97.5),
            cpu_percent: None,
            memory_mb: None,
            up_percent: Some(100.0),
            observed_s: None,
        }
    }

    #[test]
    fn samples_survive_encoding_in_bounded_records() {
        let written: Vec<NodeSample> = (0..1_000).map(|number| sample(number, 1_000)).collect();
        let records = encode_samples(&written);
        let bytes: usize = records.iter().map(|(_, bytes)| bytes.len()).sum();
        println!("{} records, {} bytes a sample", records.len(), bytes as f64 / 1_000.0);
        assert!(records.iter().all(|(_, bytes)| bytes.len() <= HISTORY_VALUE_BYTES_MAX));
        let read: Vec<NodeSample> = records
            .iter()
            .flat_map(|(_, bytes)| decode_samples(1_000, bytes, NodeNameMode::Each, |_, _, _| true).unwrap())
            .collect();
        assert_eq!(read, written);
        let decoded = records.iter().find(|(last, _)| last.as_str() >= "web-0700").unwrap();
        let decoded = decode_samples(1_000, &decoded.1, NodeNameMode::Each, |node, _, _| node == "web-0700").unwrap();
        assert_eq!(decoded, [written[700].clone()]);
    }

    #[test]
    fn observed_seconds_are_stored_where_released_versions_skip_them() {
        let mut samples = [sample(1, 0), sample(2, 0)];
        let (_, released) = encode_samples(&samples).remove(0);
        samples[1].observed_s = Some(7);
        let (_, record) = encode_samples(&samples).remove(0);

        assert_eq!(
            decode_samples(0, &record, NodeNameMode::Each, |_, _, _| true).unwrap(),
            samples
        );
        assert_eq!(record[0], released[0]);
        assert_eq!(
            zstd::bulk::decompress(&record[1..], 4_096).unwrap(),
            decompress(&released[1..]).unwrap()
        );
    }

    #[test]
    fn json_records_survive_encoding_and_oversized_ones_are_rejected() {
        for text in ["short".to_owned(), "long ".repeat(2_000)] {
            let record = encode_json(&text).unwrap();
            assert!(record.len() <= HISTORY_VALUE_BYTES_MAX);
            assert_eq!(decode_json::<String>(&record).unwrap(), text);
            assert!(may_contain_name(&record, &text[..4]));
        }
        assert_eq!(encode_json(&"x".repeat(HISTORY_RECORD_BYTES_MAX)), None);
    }

    proptest! {
        #[test]
        fn invalid_bytes_cause_no_panic(first in 0..5_u8, bytes: Vec<u8>) {
            let _ = decode_samples(0, &[&[first], &bytes[..]].concat(), NodeNameMode::Each, |_, _, _| true);
            let _ = decode_json::<serde_json::Value>(&[&[first], &bytes[..]].concat());
            // The bytes are also tried as the content of a valid compressed record.
            let _ = decode_samples(0, &compress_record(COLUMNS, &bytes).unwrap(), NodeNameMode::Each, |_, _, _| true);
        }

        #[test]
        fn a_flipped_bit_causes_no_panic(at: prop::sample::Index, bit in 0..8_u8) {
            let (_, mut record) = encode_samples(&[sample(1, 0), sample(2, 0)]).remove(0);
            let at = at.index(record.len());
            record[at] ^= 1 << bit;
            let _ = decode_samples(0, &record, NodeNameMode::Each, |_, _, _| true);
        }
    }
}
