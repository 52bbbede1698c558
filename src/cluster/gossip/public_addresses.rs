//! The addresses at which clients reach a peer, as text: `203.0.113.10,2001:db8::10`.

use std::net::IpAddr;

use evenkeel_core::model::bounds::{GOSSIP_VALUE_BYTES_MAX, PUBLIC_ADDRESSES_MAX};

use super::keys;

/// Maximum length of an address as text, with its comma.
const ADDRESS_BYTES_MAX: usize = 46;

const _: () = assert!(PUBLIC_ADDRESSES_MAX * ADDRESS_BYTES_MAX <= GOSSIP_VALUE_BYTES_MAX);

/// Returns the key and the text in gossip; `None` if there are no addresses.
pub(super) fn to_key_value(addresses: &[IpAddr]) -> Option<(&'static str, String)> {
    encode(addresses).map(|text| (keys::PUBLIC, text))
}

/// Returns the text; `None` if there are no addresses.
fn encode(addresses: &[IpAddr]) -> Option<String> {
    let texts: Vec<String> = addresses
        .iter()
        .take(PUBLIC_ADDRESSES_MAX)
        .map(ToString::to_string)
        .collect();
    (!texts.is_empty()).then(|| texts.join(","))
}

/// Parses the text; `None` if it is invalid.
pub(super) fn decode(text: &str) -> Option<Vec<IpAddr>> {
    if text.len() > PUBLIC_ADDRESSES_MAX * ADDRESS_BYTES_MAX {
        return None;
    }
    let addresses: Vec<IpAddr> = text
        .split(',')
        .map(|address| address.parse().ok())
        .collect::<Option<_>>()?;
    (addresses.len() <= PUBLIC_ADDRESSES_MAX).then_some(addresses)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encoded_addresses_survive_a_round_trip() {
        assert_eq!(encode(&[]), None);
        let addresses = ["203.0.113.10", "2001:db8::10"].map(|text| text.parse().unwrap());
        assert_eq!(encode(&addresses).as_deref(), Some("203.0.113.10,2001:db8::10"));
        assert_eq!(decode("203.0.113.10,2001:db8::10"), Some(addresses.to_vec()));
        let many = vec![addresses[1]; PUBLIC_ADDRESSES_MAX + 1];
        assert_eq!(decode(&encode(&many).unwrap()).unwrap().len(), PUBLIC_ADDRESSES_MAX);
        for invalid in ["", ",", "203.0.113.10,", "203.0.113.10:53", "name.example"] {
            assert_eq!(decode(invalid), None, "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".{0,200}") {
            let _ = decode(&text);
        }
    }
}
