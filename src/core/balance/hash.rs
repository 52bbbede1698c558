//! The hash function that all peers share. Peers of different versions must compute the same values, so nothing here
//! may ever change.

use std::net::IpAddr;

/// Returns the hash of bytes that identify a client or a node (XXH3, 64 bits, seed 0).
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}

/// Returns the hash of a client address. An IPv4 address has the same hash whether an IPv4 or an IPv6 listener accepted
/// the connection.
pub fn hash_address(address: IpAddr) -> u64 {
    match address.to_canonical() {
        IpAddr::V4(address) => hash_bytes(&address.octets()),
        IpAddr::V6(address) => hash_bytes(&address.octets()),
    }
}

/// Combines two hashes into one.
pub(super) fn combine_hashes(a: u64, b: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(&a.to_le_bytes(), b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_the_same_in_every_version() {
        assert_eq!(hash_bytes(b""), 0x2d06_8005_38d3_94c2);
        assert_eq!(hash_bytes(b"web-1"), 14_861_603_140_197_594_164);
        assert_eq!(
            hash_address("203.0.113.7".parse().unwrap()),
            hash_bytes(&[203, 0, 113, 7])
        );
        assert_eq!(
            hash_address("::ffff:203.0.113.7".parse().unwrap()),
            hash_bytes(&[203, 0, 113, 7])
        );
    }
}
