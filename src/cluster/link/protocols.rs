//! Versions of the protocol between peers.
//!
//! TLS negotiates the version of a link (ALPN, RFC 7301): the newest that both sides support. Two peers without a
//! common version do not link. Within a version, later software may send new kinds of messages: unknown ones are
//! rejected one by one, and the link stays.

/// The name for ALPN with which a machine presents an invitation.
pub(super) const INVITATION_ALPN: &[u8] = b"evenkeel-invite/1";

/// The protocol versions that a peer supports, from the oldest to the newest.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Protocols {
    oldest: u8,
    newest: u8,
}

impl Protocols {
    /// The versions that this software supports.
    pub const OWN: Self = Self { oldest: 1, newest: 1 };

    /// Returns a range that includes both versions; `None` if `oldest` is 0 or greater than `newest`.
    pub const fn new(oldest: u8, newest: u8) -> Option<Self> {
        if 0 < oldest && oldest <= newest {
            Some(Self { oldest, newest })
        } else {
            None
        }
    }

    /// Returns the names for ALPN, the newest first.
    pub(super) fn alpn_names(self) -> Vec<Vec<u8>> {
        (self.oldest..=self.newest)
            .rev()
            .map(|version| format!("evenkeel/{version}").into_bytes())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_protocol_version_is_offered_first() {
        assert_eq!(Protocols::OWN.alpn_names(), [b"evenkeel/1"]);
        let three = Protocols::new(1, 3).unwrap().alpn_names();
        assert_eq!(three, [b"evenkeel/3", b"evenkeel/2", b"evenkeel/1"]);
        assert_eq!(Protocols::new(2, 1), None);
        assert_eq!(Protocols::new(0, 1), None);
    }
}
