//! Short keys by which peers identify nodes in their messages.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::address::NodeAddress;
use super::id::{NodeId, ServerId};

/// A hash of a node's id and address in 48 bits. It is short enough to report thousands of nodes every second. If the
/// settings of two peers have different addresses for the same id, the keys differ, so that observations of different
/// addresses are never mixed.
///
/// It is XXH3 (64 bits, seed 0) of the id, a zero byte and the address as text, without the upper 16 bits. Peers of all
/// versions must agree on it. With 10,000 nodes, one of five million catalogs has two nodes with the same key.
#[derive(Clone, Copy, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct NodeKey(u64);

impl NodeKey {
    /// Length of a node's key in bytes.
    pub const BYTES: usize = 6;

    /// Returns the key of a node.
    pub fn of(id: &NodeId, address: &NodeAddress) -> Self {
        Self::hash_text(&format!("{id}\0{address}"))
    }

    /// Returns the key of a node's id alone. It stays the same when the node is moved.
    pub fn of_name(id: &NodeId) -> Self {
        Self::hash_text(id.as_str())
    }

    /// Returns the key of a node on its server. It changes when the node is moved, even if the address stays the same.
    ///
    /// The hashed text is that of [`NodeKey::of`], another zero byte and the id of the server. Without a server, the id
    /// is empty.
    pub fn of_placement(id: &NodeId, address: &NodeAddress, server: Option<&ServerId>) -> Self {
        let server = server.map_or("", ServerId::as_str);
        Self::hash_text(&format!("{id}\0{address}\0{server}"))
    }

    /// Returns the key of one machine of a node whose host name stands for several. `machine` is its lowest address.
    ///
    /// The hashed text is that of [`NodeKey::of`], a zero byte, `@` and the address of the machine. The id of a server
    /// cannot begin with `@`.
    pub fn of_instance(id: &NodeId, address: &NodeAddress, machine: SocketAddr) -> Self {
        Self::hash_text(&format!("{id}\0{address}\0@{machine}"))
    }

    /// Returns the key itself, not the id of its node, as text that is valid as an id: 12 hexadecimal digits.
    pub fn encode_as_id(self) -> NodeId {
        format!("{self:?}").parse().expect("hexadecimal digits are a valid id")
    }

    /// Reads the text of [`Self::encode_as_id`].
    pub fn decode_from_id(id: &NodeId) -> Option<Self> {
        let digits = Some(id.as_str()).filter(|text| text.len() == 2 * Self::BYTES)?;
        u64::from_str_radix(digits, 16).ok().map(Self)
    }

    fn hash_text(text: &str) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(text.as_bytes()) & (u64::MAX >> 16))
    }

    /// Returns the bytes of the key to send, the most significant one first.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let [_, _, bytes @ ..] = self.0.to_be_bytes();
        bytes
    }

    /// Creates a node's key from received bytes. Any six bytes are valid, but there may be no node with this key.
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let [a, b, c, d, e, f] = bytes;
        Self(u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: &str, address: &str) -> NodeKey {
        NodeKey::of(&id.parse().unwrap(), &address.parse().unwrap())
    }

    #[test]
    fn keys_are_the_same_in_all_versions() {
        assert_eq!(format!("{:?}", key("web-1", "10.0.0.1:80")), "49e5ecac022f");
    }

    #[test]
    fn a_key_depends_on_id_and_address() {
        assert_ne!(key("a", "10.0.0.1:80"), key("a", "10.0.0.2:80"));
        assert_ne!(key("a", "10.0.0.1:80"), key("a", "https://10.0.0.1:80"));
        assert_ne!(key("a", "10.0.0.1:80"), key("b", "10.0.0.1:80"));
    }

    #[test]
    fn a_key_depends_on_the_server() {
        let key_on = |server: Option<&str>| {
            let server = server.map(|server| server.parse().unwrap());
            NodeKey::of_placement(&"a".parse().unwrap(), &"10.0.0.1:80".parse().unwrap(), server.as_ref())
        };
        assert_ne!(key_on(Some("s-1")), key_on(Some("s-2")));
        assert_ne!(key_on(None), key_on(Some("s-1")));
        assert_eq!(format!("{:?}", key_on(Some("s-1"))), "90064a729cab");
    }

    #[test]
    fn each_machine_of_a_node_has_a_key_that_is_the_same_in_all_versions() {
        let key_at = |machine: &str| {
            NodeKey::of_instance(
                &"a".parse().unwrap(),
                &"web.internal:80".parse().unwrap(),
                machine.parse().unwrap(),
            )
        };
        assert_ne!(key_at("10.0.0.1:80"), key_at("10.0.0.2:80"));
        assert_ne!(key_at("10.0.0.1:80"), key("a", "web.internal:80"));
        assert_eq!(format!("{:?}", key_at("10.0.0.1:80")), "3cd94828787a");
    }

    #[test]
    fn a_key_can_be_written_as_an_id() {
        let key = NodeKey::from_bytes([0, 0xab, 0, 0, 0, 1]);
        assert_eq!(key.encode_as_id().as_str(), "00ab00000001");
        assert_eq!(NodeKey::decode_from_id(&key.encode_as_id()), Some(key));
        for text in ["ab00000001", "web-1", "00ab0000000g", "100ab00000001"] {
            assert_eq!(NodeKey::decode_from_id(&text.parse().unwrap()), None, "{text}");
        }
    }

    #[test]
    fn keys_survive_a_round_trip() {
        let key = key("a", "10.0.0.1:80");
        assert_eq!(NodeKey::from_bytes(key.to_bytes()), key);
        assert_eq!(NodeKey::from_bytes([0xff; 6]).to_bytes(), [0xff; 6]);
    }
}
