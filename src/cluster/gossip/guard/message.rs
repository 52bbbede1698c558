//! A strict parser for the messages of chitchat 0.11 that copies nothing.
//!
//! Numbers are little-endian; the numbers of bytes are in parentheses.
//!
//! - message: magic `53 b0`, version 0, kind; then SYN (0): digest, cluster; SYN-ACK (1): digest, delta; ACK (2):
//!   delta; BAD-CLUSTER (3)
//! - text: length (2), UTF-8
//! - id: name as text, generation (8), address family 4 or 6 (1), IP address, port (2)
//! - digest: count (2), then for each entry: id, heartbeat (8), last collected version (8), last version (8)
//! - delta: blocks, until one of kind 0; kind 1 is a zstd frame and kind 2 is uncompressed, both after a length (2).
//!   The decompressed blocks together are the operations
//! - operation: 0: id, last collected version (8), version that it begins after (8). 1: key and value as texts, version
//!   (8), status 0 to 2. 2: last version (8)
//!
//! An operation of kind 1 or 2 belongs to the id before it. Kind 2 is written in place of values if there are none.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use evenkeel_core::model::bounds::GOSSIP_UNPACKED_BYTES_MAX;
use xxhash_rust::xxh3::xxh3_64_with_seed;
use zstd::bulk::Decompressor;

use super::GossipMessageError;
use crate::gossip::partners::VersionsHash;

/// Length of magic, version and kind in bytes.
pub(super) const HEAD_BYTES: usize = 4;
const MAGIC_AND_VERSION: [u8; 3] = [0x53, 0xb0, 0];
/// Maximum length of a block: its length has two bytes, and chitchat decompresses a block into a buffer of this size.
pub(super) const BLOCK_BYTES_MAX: usize = u16::MAX as usize;
pub(super) const BLOCKS_END: u8 = 0;
const BLOCK_PACKED: u8 = 1;
pub(super) const BLOCK_PLAIN: u8 = 2;
const OPERATION_NODE: u8 = 0;
const OPERATION_VALUE: u8 = 1;
const OPERATION_LAST_VERSION: u8 = 2;
const STATUS_MAX: u8 = 2;
const VERSION_BYTES: usize = 8;
const GENERATION_BYTES: usize = 8;

const CUT: GossipMessageError = GossipMessageError::Malformed("it is incomplete");
const WRONG_ORDER: GossipMessageError = GossipMessageError::Malformed("its operations are in an unexpected order");

/// The kind of a message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    Syn,
    SynAck,
    Ack,
    BadCluster,
}

/// The bytes that are not parsed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct MessageParser<'a>(pub(super) &'a [u8]);

/// The id of one incarnation of a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct IncarnationId<'a> {
    /// The serialized id. Two ids are equal if these bytes are equal.
    pub(super) bytes: &'a [u8],
    pub(super) name: &'a str,
    pub(super) address: SocketAddr,
}

/// An entry of a digest.
#[derive(Clone, Copy, Debug)]
pub(super) struct DigestEntry<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) id: IncarnationId<'a>,
    pub(super) heartbeat: u64,
}

/// An operation of a delta.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeltaOperation<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) kind: OperationKind<'a>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum OperationKind<'a> {
    Node(IncarnationId<'a>),
    Value { key: &'a str, value: &'a str },
    LastVersion,
}

/// Returns a hash of the ids and last versions in the first message of an exchange; `None` for other messages.
pub(in crate::gossip) fn versions_of_request(message: &[u8]) -> Option<VersionsHash> {
    let mut parser = MessageParser(message);
    if parser.parse_kind() != Ok(Kind::Syn) {
        return None;
    }

    let mut hash = 0;
    for entry in parser.parse_digest().ok()? {
        let last_version = entry.bytes.last_chunk::<VERSION_BYTES>()?;
        hash = xxh3_64_with_seed(entry.id.bytes, hash);
        hash = xxh3_64_with_seed(last_version, hash);
    }
    Some(VersionsHash(hash))
}

/// Returns the positions of the heartbeats of some ids in a message. `is_wanted` gets each serialized id of the digest.
pub(super) fn find_heartbeats(message: &[u8], is_wanted: impl Fn(&[u8]) -> bool) -> Vec<usize> {
    let mut parser = MessageParser(message);
    if !matches!(parser.parse_kind(), Ok(Kind::Syn | Kind::SynAck)) {
        return Vec::new();
    }

    let mut positions = Vec::new();
    let mut entry_start = HEAD_BYTES + size_of::<u16>();
    for entry in parser.parse_digest().unwrap_or_default() {
        if is_wanted(entry.id.bytes) {
            positions.push(entry_start + entry.id.bytes.len());
        }
        entry_start += entry.bytes.len();
    }
    positions
}

/// Returns true for the last message of an exchange if it has no values. No peer waits for it.
pub(in crate::gossip) fn is_empty_ack(message: &[u8]) -> bool {
    let mut parser = MessageParser(message);
    parser.parse_kind() == Ok(Kind::Ack) && parser.0 == [BLOCKS_END]
}

impl<'a> MessageParser<'a> {
    pub(super) fn parse_kind(&mut self) -> Result<Kind, GossipMessageError> {
        if self.parse_array::<3>()? != MAGIC_AND_VERSION {
            return Err(GossipMessageError::Malformed(
                "it does not have the format of chitchat 0.11",
            ));
        }
        match self.parse_byte()? {
            0 => Ok(Kind::Syn),
            1 => Ok(Kind::SynAck),
            2 => Ok(Kind::Ack),
            3 => Ok(Kind::BadCluster),
            _ => Err(GossipMessageError::Malformed("its kind is unknown")),
        }
    }

    pub(super) fn parse_digest(&mut self) -> Result<Vec<DigestEntry<'a>>, GossipMessageError> {
        let count = self.parse_u16()?;
        // Do not reserve memory for `count`: it is only a claim of the sender.
        let mut lines = Vec::new();
        for _ in 0..count {
            let start = self.0;
            let id = self.parse_id()?;
            let heartbeat = u64::from_le_bytes(self.parse_array()?);
            self.take_bytes(16)?;
            lines.push(DigestEntry {
                bytes: self.parsed_since(start),
                id,
                heartbeat,
            });
        }
        Ok(lines)
    }

    /// Decompresses the blocks of a delta into `unpacked`, which must be empty.
    pub(super) fn decompress_delta(
        &mut self,
        unpacker: &mut Decompressor<'static>,
        unpacked: &mut Vec<u8>,
    ) -> Result<(), GossipMessageError> {
        loop {
            let kind = self.parse_byte()?;
            if kind == BLOCKS_END {
                return Ok(());
            }

            let length = usize::from(self.parse_u16()?);
            let block = self.take_bytes(length)?;
            let block_start = unpacked.len();
            match kind {
                BLOCK_PLAIN => unpacked.extend_from_slice(block),
                BLOCK_PACKED => {
                    unpacked.resize(block_start + BLOCK_BYTES_MAX, 0);
                    let room = &mut unpacked[block_start..];
                    let unpacked_length = unpacker
                        .decompress_to_buffer(block, room)
                        .map_err(|_| GossipMessageError::Malformed("one of its blocks cannot be decompressed"))?;
                    unpacked.truncate(block_start + unpacked_length);
                }
                _ => return Err(GossipMessageError::Malformed("one of its blocks has an unknown type")),
            }

            if unpacked.len() > GOSSIP_UNPACKED_BYTES_MAX {
                return Err(GossipMessageError::Unpacked);
            }
        }
    }

    /// Parses the remaining bytes as the operations of a delta, and checks their order: a `Node` operation names a
    /// peer, and may be followed either by values with increasing versions or by one `LastVersion`.
    pub(super) fn parse_operations(mut self) -> Result<Vec<DeltaOperation<'a>>, GossipMessageError> {
        let mut operations: Vec<DeltaOperation<'a>> = Vec::new();
        let mut previous_version = 0;

        while !self.0.is_empty() {
            let start = self.0;
            let previous_kind = operations.last().map(|operation| operation.kind);
            let kind = self.parse_operation(previous_kind, &mut previous_version)?;
            operations.push(DeltaOperation {
                bytes: self.parsed_since(start),
                kind,
            });
        }
        Ok(operations)
    }

    /// Parses one operation, and checks that it may follow `previous_kind`. Updates `previous_version`, which is the
    /// version of the last value since the last `Node` operation, or 0 before the first value.
    fn parse_operation(
        &mut self,
        previous_kind: Option<OperationKind<'a>>,
        previous_version: &mut u64,
    ) -> Result<OperationKind<'a>, GossipMessageError> {
        match self.parse_byte()? {
            OPERATION_NODE => {
                let id = self.parse_id()?;
                let _collected_and_start_versions = self.take_bytes(2 * VERSION_BYTES)?;
                *previous_version = 0;
                Ok(OperationKind::Node(id))
            }
            OPERATION_VALUE => {
                let key = self.parse_text()?;
                let value = self.parse_text()?;
                let version = u64::from_le_bytes(self.parse_array()?);
                let status = self.parse_byte()?;

                let belongs_to_node = matches!(
                    previous_kind,
                    Some(OperationKind::Node(_) | OperationKind::Value { .. })
                );
                if status > STATUS_MAX || version <= *previous_version || !belongs_to_node {
                    return Err(WRONG_ORDER);
                }
                *previous_version = version;
                Ok(OperationKind::Value { key, value })
            }
            OPERATION_LAST_VERSION => {
                let _version = self.take_bytes(VERSION_BYTES)?;
                // After a value, this operation could lower the version, which would crash the task of chitchat.
                if !matches!(previous_kind, Some(OperationKind::Node(_))) {
                    return Err(WRONG_ORDER);
                }
                Ok(OperationKind::LastVersion)
            }
            _ => Err(GossipMessageError::Malformed(
                "one of its operations has an unknown type",
            )),
        }
    }

    pub(super) fn parse_text(&mut self) -> Result<&'a str, GossipMessageError> {
        let length = usize::from(self.parse_u16()?);
        std::str::from_utf8(self.take_bytes(length)?)
            .map_err(|_| GossipMessageError::Malformed("one of its texts is not UTF-8"))
    }

    fn parse_id(&mut self) -> Result<IncarnationId<'a>, GossipMessageError> {
        let start = self.0;
        let name = self.parse_text()?;
        let _generation = self.take_bytes(GENERATION_BYTES)?;

        let ip: IpAddr = match self.parse_byte()? {
            4 => Ipv4Addr::from(self.parse_array::<4>()?).into(),
            6 => Ipv6Addr::from(self.parse_array::<16>()?).into(),
            _ => {
                return Err(GossipMessageError::Malformed(
                    "one of its addresses has an unknown type",
                ));
            }
        };
        let address = SocketAddr::new(ip, self.parse_u16()?);

        Ok(IncarnationId {
            bytes: self.parsed_since(start),
            name,
            address,
        })
    }

    fn parse_byte(&mut self) -> Result<u8, GossipMessageError> {
        self.parse_array().map(|[byte]| byte)
    }

    fn parse_u16(&mut self) -> Result<u16, GossipMessageError> {
        self.parse_array().map(u16::from_le_bytes)
    }

    fn parse_array<const N: usize>(&mut self) -> Result<[u8; N], GossipMessageError> {
        let (array, rest) = self.0.split_first_chunk().ok_or(CUT)?;
        self.0 = rest;
        Ok(*array)
    }

    fn take_bytes(&mut self, length: usize) -> Result<&'a [u8], GossipMessageError> {
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(CUT)?;
        self.0 = rest;
        Ok(bytes)
    }

    /// Returns the bytes that were parsed since the rest was `start`.
    fn parsed_since(&self, start: &'a [u8]) -> &'a [u8] {
        &start[..start.len() - self.0.len()]
    }
}
