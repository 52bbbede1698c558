//! A filter for the messages of other peers, before chitchat reads them.
//!
//! The certificate of the sender proves that it is a peer. But it may be faulty or run another version, and chitchat
//! trusts its peers: its task ends on a key that is not ASCII, on decreasing versions and on a digest that leaves no
//! room for a response. It keeps every id that a digest names, and every key, for as long as dead peers are remembered.
//! Therefore:
//!
//! - A message that no peer in any state would send is rejected as a whole, by rules that are the same everywhere and
//!   at all times. If some peers accepted such content and others rejected it, the latter would reject all peers that
//!   forward it.
//! - Content that only exceeds the limits of this peer (ids, keys, bytes) is removed from a message, and the rest is
//!   accepted.
//! - Content about this peer itself is accepted from no other peer.
//! - A new id is accepted only from a peer that has seen it alive. chitchat dates a death from the time at which it
//!   learns the id, so each new peer would pass all dead ids on to the next one, until no room is left for living ones.
//!
//! Content that a peer sends about a third one is not verified: chitchat signs nothing.
//!
//! The guard is pure: the sender and the time are arguments. It passes on only messages that it has assembled itself.

mod message;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use chitchat::{ChitchatId, Serializable};
use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::{
    GOSSIP_HELD_BYTES_MAX, GOSSIP_IDS_MAX, GOSSIP_KEY_BYTES_MAX, GOSSIP_KEYS_PER_PEER_MAX, GOSSIP_UNPACKED_BYTES_MAX,
    GOSSIP_VALUE_BYTES_MAX, PEERS_MAX,
};
use zstd::bulk::Decompressor;

use self::message::{
    BLOCK_BYTES_MAX, BLOCK_PLAIN, BLOCKS_END, DeltaOperation, DigestEntry, HEAD_BYTES, IncarnationId, Kind,
    MessageParser, OperationKind, find_heartbeats,
};
use crate::wire::AdvertisedAddress;

pub(super) use self::message::{is_empty_ack, versions_of_request};

/// Maximum number of ids that are accepted from any sender. The rest of the limit is reserved for peers that announce
/// themselves, so that a sender of invented ids cannot keep other peers out.
const INDIRECT_IDS_MAX: usize = GOSSIP_IDS_MAX - PEERS_MAX;
/// Maximum number of known incarnations of a peer that announces another one in the reserved part.
const STARTS_MAX: usize = 4;
/// Interval at which ids that have been silent for long are removed.
const FORGET_EVERY: Duration = Duration::from_secs(1);
/// The heartbeat in a digest of an id that the sender has never seen alive. Real heartbeats begin at 1.
const NO_HEARTBEAT: u64 = 0;

/// The reason why a message is rejected.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum GossipMessageError {
    /// The message does not have the format of chitchat 0.11.
    #[error("{0}")]
    Malformed(&'static str),
    /// The message is too large after decompression.
    #[error("it has more than {GOSSIP_UNPACKED_BYTES_MAX} bytes after decompression")]
    Unpacked,
    /// The message is of another cluster. Links exist only between peers of one cluster.
    #[error("it belongs to another cluster")]
    Cluster,
    /// The message has an invalid peer name.
    #[error("it contains an invalid peer id")]
    Name,
    /// The message has a peer address that cannot be reached.
    #[error("it contains an invalid peer address: {0}")]
    Address(SocketAddr),
    /// The message has an invalid key. chitchat slices keys as if every character had one byte.
    #[error("one of its keys is empty, not ASCII, or longer than {GOSSIP_KEY_BYTES_MAX} characters")]
    Key,
    /// The message has a value that is too long to be forwarded together with others.
    #[error("one of its values has {0} bytes; the maximum is {GOSSIP_VALUE_BYTES_MAX}")]
    Value(usize),
}

impl GossipMessageError {
    /// Returns whether the message could not be decoded, as opposed to having invalid content.
    pub(super) fn is_unreadable(&self) -> bool {
        matches!(self, Self::Malformed(_))
    }
}

/// A message that chitchat may read.
#[derive(Debug)]
pub(super) struct FilteredMessage {
    pub(super) bytes: Vec<u8>,
    /// Number of ids and values that were removed because there are too many.
    pub(super) left_out: u64,
}

/// The content of a message of the gossip handshake. A digest lists the peers that the sender knows, and a delta has
/// the values that the receiver lacks.
enum MessageBody<'a> {
    Syn {
        digest: Vec<DigestEntry<'a>>,
    },
    SynAck {
        digest: Vec<DigestEntry<'a>>,
        delta: Vec<DeltaOperation<'a>>,
    },
    Ack {
        delta: Vec<DeltaOperation<'a>>,
    },
}

/// The sender of a message, as the link knows it.
#[derive(Clone, Copy)]
struct Sender<'a> {
    id: &'a PeerId,
    address: SocketAddr,
}

impl Sender<'_> {
    fn has_id(&self, id: &IncarnationId<'_>) -> bool {
        id.name == self.id.as_str() && id.address == self.address
    }
}

/// The filter, with a record of the accepted content: at least as much as chitchat keeps.
pub(super) struct MessageFilter {
    cluster: String,
    /// The id of this peer in serialized form.
    own: Vec<u8>,
    /// Time after which a silent id is forgotten, as in chitchat.
    remembered: Duration,
    ids: BTreeMap<Box<[u8]>, AcceptedId>,
    held_bytes: usize,
    forget_at: Instant,
    unpacker: Decompressor<'static>,
    unpacked: Vec<u8>,
}

/// The accepted content of one id.
#[derive(Debug)]
struct AcceptedId {
    name: Box<str>,
    heartbeat: u64,
    /// Time of the last increase of the heartbeat.
    last_heartbeat_at: Instant,
    /// True if the id has announced itself, or its heartbeat has increased.
    was_seen_alive: bool,
    /// The keys, with the length of the longest accepted value of each in bytes.
    keys: BTreeMap<Box<str>, usize>,
}

impl MessageFilter {
    /// Creates a guard that has accepted nothing yet. `remembered` is the maximum time for which chitchat keeps a
    /// silent id.
    pub(super) fn new(cluster: &str, own: &ChitchatId, remembered: Duration, now: Instant) -> io::Result<Self> {
        Ok(Self {
            cluster: cluster.to_owned(),
            own: own.serialize_to_vec(),
            remembered,
            ids: BTreeMap::new(),
            held_bytes: 0,
            forget_at: now + FORGET_EVERY,
            unpacker: Decompressor::new()?,
            unpacked: Vec::new(),
        })
    }

    /// Returns the part of a message that chitchat may read. `from` and `address` identify the sender, as known to the
    /// link.
    pub(super) fn filter(
        &mut self,
        from: &PeerId,
        address: SocketAddr,
        message: &[u8],
        now: Instant,
    ) -> Result<FilteredMessage, GossipMessageError> {
        self.remove_silent_ids(now);

        let mut unpacked = std::mem::take(&mut self.unpacked);
        let sender = Sender { id: from, address };
        let admitted = self.filter_message(sender, message, &mut unpacked, now);

        // Release the memory that a very large message needed.
        unpacked.clear();
        unpacked.shrink_to(2 * BLOCK_BYTES_MAX);
        self.unpacked = unpacked;
        admitted
    }

    /// Clears the heartbeats of ids that this peer has never seen alive, in a message that it is about to send. Their
    /// entries stay, or the receiver would send all of their values again.
    pub(super) fn clear_unconfirmed_heartbeats(&self, message: &mut [u8]) {
        if self.ids.values().all(|accepted| accepted.was_seen_alive) {
            return;
        }

        let is_unconfirmed = |id: &[u8]| self.ids.get(id).is_some_and(|accepted| !accepted.was_seen_alive);
        for position in find_heartbeats(message, is_unconfirmed) {
            message[position..][..size_of::<u64>()].copy_from_slice(&NO_HEARTBEAT.to_le_bytes());
        }
    }

    /// Returns the number of ids whose heartbeat increased within this time.
    pub(super) fn count_living(&self, now: Instant, within: Duration) -> usize {
        self.ids
            .values()
            .filter(|accepted| now.saturating_duration_since(accepted.last_heartbeat_at) < within)
            .count()
    }

    /// Validates a message, and returns a copy without the ids and values that exceed this peer's limits. `unpacked` is
    /// an empty buffer for decompression.
    fn filter_message(
        &mut self,
        sender: Sender<'_>,
        message: &[u8],
        unpacked: &mut Vec<u8>,
        now: Instant,
    ) -> Result<FilteredMessage, GossipMessageError> {
        let body = self.parse_body(message, unpacked)?;

        let mut admitted = FilteredMessage {
            bytes: Vec::with_capacity(message.len()),
            left_out: 0,
        };
        admitted.bytes.extend_from_slice(&message[..HEAD_BYTES]);

        // All checks come first, because admitting records ids and keys, and a rejected message must leave no trace.
        match body {
            MessageBody::Syn { digest } => {
                self.check_digest(&digest)?;
                self.admit_digest(sender, &digest, &mut admitted, now);
                self.cluster.serialize(&mut admitted.bytes);
            }
            MessageBody::SynAck { digest, delta } => {
                self.check_digest(&digest)?;
                self.check_delta(&delta)?;
                self.admit_digest(sender, &digest, &mut admitted, now);
                self.admit_delta(&delta, &mut admitted);
            }
            MessageBody::Ack { delta } => {
                self.check_delta(&delta)?;
                self.admit_delta(&delta, &mut admitted);
            }
        }
        Ok(admitted)
    }

    /// Parses a whole message, and rejects it if it is from another cluster. A delta is decompressed into `unpacked`.
    fn parse_body<'a>(
        &mut self,
        message: &'a [u8],
        unpacked: &'a mut Vec<u8>,
    ) -> Result<MessageBody<'a>, GossipMessageError> {
        let mut parser = MessageParser(message);
        let body = match parser.parse_kind()? {
            Kind::Syn => {
                let digest = parser.parse_digest()?;
                let cluster = parser.parse_text()?;
                if cluster != self.cluster {
                    return Err(GossipMessageError::Cluster);
                }
                MessageBody::Syn { digest }
            }
            Kind::SynAck => {
                let digest = parser.parse_digest()?;
                parser.decompress_delta(&mut self.unpacker, unpacked)?;
                let delta = MessageParser(unpacked).parse_operations()?;
                MessageBody::SynAck { digest, delta }
            }
            Kind::Ack => {
                parser.decompress_delta(&mut self.unpacker, unpacked)?;
                let delta = MessageParser(unpacked).parse_operations()?;
                MessageBody::Ack { delta }
            }
            Kind::BadCluster => return Err(GossipMessageError::Cluster),
        };

        let MessageParser(unparsed) = parser;
        if !unparsed.is_empty() {
            return Err(GossipMessageError::Malformed("it has extra bytes at the end"));
        }
        Ok(body)
    }

    /// Validates all ids of a digest.
    fn check_digest(&self, digest: &[DigestEntry<'_>]) -> Result<(), GossipMessageError> {
        for entry in digest {
            self.check_id(&entry.id)?;
        }
        Ok(())
    }

    /// Validates all ids of a delta, and then all its values.
    fn check_delta(&self, operations: &[DeltaOperation<'_>]) -> Result<(), GossipMessageError> {
        for operation in operations {
            if let OperationKind::Node(id) = &operation.kind {
                self.check_id(id)?;
            }
        }
        for operation in operations {
            check_value(&operation.kind)?;
        }
        Ok(())
    }

    /// Validates an id, unless it was accepted before.
    fn check_id(&self, id: &IncarnationId<'_>) -> Result<(), GossipMessageError> {
        if self.ids.contains_key(id.bytes) || id.bytes == self.own {
            return Ok(());
        }
        id.name.parse::<PeerId>().map_err(|_| GossipMessageError::Name)?;
        AdvertisedAddress::new(id.address).ok_or(GossipMessageError::Address(id.address))?;
        Ok(())
    }

    /// Records the ids of a digest and appends the digest to `admitted`, without the new ids that have no heartbeat
    /// or for which there is no room.
    fn admit_digest(
        &mut self,
        sender: Sender<'_>,
        digest: &[DigestEntry<'_>],
        admitted: &mut FilteredMessage,
        now: Instant,
    ) {
        // The number of entries comes first, but is known only at the end.
        let count_offset = admitted.bytes.len();
        admitted.bytes.extend_from_slice(&[0; 2]);

        let mut count: u16 = 0;
        for entry in digest {
            let is_this_peer = entry.id.bytes == self.own;
            if entry.heartbeat == NO_HEARTBEAT && !is_this_peer && !self.ids.contains_key(entry.id.bytes) {
                continue;
            }

            let is_admitted = is_this_peer || self.record_id_if_room(sender, entry, now);
            if is_admitted {
                admitted.bytes.extend_from_slice(entry.bytes);
                count += 1;
            } else {
                admitted.left_out += 1;
            }
        }

        admitted.bytes[count_offset..][..2].copy_from_slice(&count.to_le_bytes());
    }

    /// Records the id and heartbeat of a digest entry. Returns false if the id is new and there is no room for it.
    fn record_id_if_room(&mut self, sender: Sender<'_>, entry: &DigestEntry<'_>, now: Instant) -> bool {
        let DigestEntry { id, heartbeat, .. } = *entry;
        if let Some(accepted) = self.ids.get_mut(id.bytes) {
            if heartbeat > accepted.heartbeat {
                accepted.heartbeat = heartbeat;
                accepted.last_heartbeat_at = now;
                accepted.was_seen_alive = true;
            }
            return true;
        }

        if !self.has_room_for_id(&id, sender) {
            return false;
        }

        let accepted = AcceptedId {
            name: Box::from(id.name),
            heartbeat,
            last_heartbeat_at: now,
            was_seen_alive: sender.has_id(&id),
            keys: BTreeMap::new(),
        };
        self.ids.insert(Box::from(id.bytes), accepted);
        true
    }

    /// Returns whether a new id fits within the limits.
    fn has_room_for_id(&self, id: &IncarnationId<'_>, sender: Sender<'_>) -> bool {
        if self.ids.len() < INDIRECT_IDS_MAX {
            return true;
        }

        // The remaining room is reserved for peers that announce themselves, so that invented ids cannot keep them out.
        let incarnations = self.ids.values().filter(|accepted| *accepted.name == *id.name);
        sender.has_id(id) && self.ids.len() < GOSSIP_IDS_MAX && incarnations.count() < STARTS_MAX
    }

    /// Appends a delta to `admitted`, without operations about unknown peers and values for which there is no room.
    fn admit_delta(&mut self, operations: &[DeltaOperation<'_>], admitted: &mut FilteredMessage) {
        let mut admitted_operations = Vec::new();
        let mut current_peer = None;
        for DeltaOperation { bytes, kind } in operations {
            if let OperationKind::Node(id) = kind {
                // The following operations are about this id. They are skipped unless a digest has named the id. Our
                // own id is never in `ids`, so no sender can overwrite our values, which chitchat would allow.
                current_peer = self.ids.get_mut(id.bytes);
            }
            let Some(peer) = current_peer.as_deref_mut() else {
                continue;
            };

            if let OperationKind::Value { key, value } = *kind {
                let was_counted = peer.count_value_if_room(key, value.len(), &mut self.held_bytes);
                if !was_counted {
                    admitted.left_out += 1;
                    continue;
                }
            }
            admitted_operations.extend_from_slice(bytes);
        }

        write_plain_blocks(&admitted_operations, &mut admitted.bytes);
    }

    fn remove_silent_ids(&mut self, now: Instant) {
        if now < self.forget_at {
            return;
        }
        self.forget_at = now + FORGET_EVERY;

        self.ids.retain(|_, accepted| {
            let stays = now.saturating_duration_since(accepted.last_heartbeat_at) < self.remembered;
            if !stays {
                let freed: usize = accepted.keys.iter().map(|(key, longest)| key.len() + longest).sum();
                self.held_bytes -= freed;
            }
            stays
        });
    }
}

impl AcceptedId {
    /// Counts a value if there is room for it. The count of a key never decreases, because chitchat may keep the longer
    /// value.
    fn count_value_if_room(&mut self, key: &str, length: usize, held_bytes: &mut usize) -> bool {
        let is_full = self.keys.len() >= GOSSIP_KEYS_PER_PEER_MAX;
        let longest = self.keys.get(key).copied();
        let more = match longest {
            Some(longest) => length.saturating_sub(longest),
            None if is_full => return false,
            None => key.len() + length,
        };
        if more > GOSSIP_HELD_BYTES_MAX.saturating_sub(*held_bytes) {
            return false;
        }

        if more > 0 {
            *held_bytes += more;
            self.keys.insert(Box::from(key), length);
        }
        true
    }
}

/// Appends serialized operations to `message` as uncompressed blocks, followed by the end marker.
fn write_plain_blocks(operations: &[u8], message: &mut Vec<u8>) {
    for block in operations.chunks(BLOCK_BYTES_MAX) {
        let length = u16::try_from(block.len()).unwrap_or(u16::MAX);
        message.push(BLOCK_PLAIN);
        message.extend_from_slice(&length.to_le_bytes());
        message.extend_from_slice(block);
    }
    message.push(BLOCKS_END);
}

fn check_value(operation: &OperationKind<'_>) -> Result<(), GossipMessageError> {
    let OperationKind::Value { key, value } = operation else {
        return Ok(());
    };
    if !key.is_ascii() || key.is_empty() || key.len() > GOSSIP_KEY_BYTES_MAX {
        return Err(GossipMessageError::Key);
    }
    if value.len() > GOSSIP_VALUE_BYTES_MAX {
        Err(GossipMessageError::Value(value.len()))
    } else {
        Ok(())
    }
}
