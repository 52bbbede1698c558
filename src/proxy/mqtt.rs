//! Reads the client id of an MQTT CONNECT packet, so that a returning client reaches the same broker. Pure logic,
//! without I/O.

use std::ops::Range;

use evenkeel_core::balance::hash;

const CONNECT: u8 = 0x10;
/// Maximum length of a variable byte integer (MQTT 5.0 section 1.5.5).
const LENGTH_BYTES_MAX: usize = 4;
/// Flag in the protocol level that marks a bridge of another broker (a convention of mosquitto).
const BRIDGE: u8 = 0x80;

/// The result of parsing the first bytes of an MQTT connection.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum FirstPacket {
    /// The CONNECT packet is incomplete: more bytes are needed.
    More,
    /// The hash of the client id in the CONNECT packet.
    ClientId(u64),
    /// The client sent no CONNECT packet, or the broker has to assign the client id (MQTT 3.1.1 section 3.1.3.1).
    Other,
}

/// Reads the client id from the first bytes of an MQTT connection, which are a CONNECT packet of MQTT 3.1, 3.1.1 or 5.0
/// (section 3.1 of each).
pub(super) fn parse_first_packet(bytes: &[u8]) -> FirstPacket {
    let mut reader = PacketReader {
        bytes,
        position: 0,
        end: usize::MAX,
    };
    match read_client_id(&mut reader) {
        Ok(id) if id.is_empty() => FirstPacket::Other,
        Ok(id) => FirstPacket::ClientId(hash::hash_bytes(&bytes[id])),
        Err(PacketError::More) => FirstPacket::More,
        Err(PacketError::Other) => FirstPacket::Other,
    }
}

enum PacketError {
    More,
    Other,
}

fn read_client_id(reader: &mut PacketReader<'_>) -> Result<Range<usize>, PacketError> {
    if reader.read_byte()? != CONNECT {
        return Err(PacketError::Other);
    }
    let length = reader.read_length()?;
    reader.end = reader.position + length;

    let name = reader.read_field()?;
    let level = reader.read_byte()? & !BRIDGE;
    if !matches!((&reader.bytes[name], level), (b"MQIsdp", 3) | (b"MQTT", 4 | 5)) {
        return Err(PacketError::Other);
    }

    // Connect flags and keep-alive time.
    reader.skip(3)?;
    if level == 5 {
        let properties = reader.read_length()?;
        reader.skip(properties)?;
    }
    reader.read_field()
}

struct PacketReader<'b> {
    bytes: &'b [u8],
    position: usize,
    /// End of the CONNECT packet, once it is known. Data that should be behind it never arrives, however long the peer
    /// waits.
    end: usize,
}

impl PacketReader<'_> {
    fn read_byte(&mut self) -> Result<u8, PacketError> {
        let position = self.position;
        self.skip(1)?;
        Ok(self.bytes[position])
    }

    fn skip(&mut self, count: usize) -> Result<(), PacketError> {
        if count > self.end - self.position {
            return Err(PacketError::Other);
        }
        if count > self.bytes.len() - self.position {
            return Err(PacketError::More);
        }
        self.position += count;
        Ok(())
    }

    /// Reads a variable byte integer of one to four bytes, with seven bits in each.
    fn read_length(&mut self) -> Result<usize, PacketError> {
        let mut length = 0;
        for place in 0..LENGTH_BYTES_MAX {
            let byte = self.read_byte()?;
            length |= usize::from(byte & 0x7f) << (7 * place);
            if byte & 0x80 == 0 {
                return Ok(length);
            }
        }
        Err(PacketError::Other)
    }

    /// Reads a field of the packet that has a length prefix, and returns the range of its bytes.
    fn read_field(&mut self) -> Result<Range<usize>, PacketError> {
        let count = usize::from(u16::from_be_bytes([self.read_byte()?, self.read_byte()?]));
        let from = self.position;
        self.skip(count)?;
        Ok(from..self.position)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn connect(name: &str, level: u8, properties: Option<&[u8]>, id: &str) -> Vec<u8> {
        let field = |text: &str| {
            let mut field = u16::try_from(text.len()).unwrap().to_be_bytes().to_vec();
            field.extend_from_slice(text.as_bytes());
            field
        };
        let mut body = field(name);
        body.extend_from_slice(&[level, 2, 0, 60]);
        if let Some(properties) = properties {
            body.push(u8::try_from(properties.len()).unwrap());
            body.extend_from_slice(properties);
        }
        body.extend(field(id));
        let mut packet = vec![CONNECT, u8::try_from(body.len()).unwrap()];
        packet.extend(body);
        packet
    }

    #[test]
    fn the_client_id_is_parsed_in_every_protocol_version() {
        let found = FirstPacket::ClientId(hash::hash_bytes(b"meter-7"));
        for packet in [
            connect("MQIsdp", 3, None, "meter-7"),
            connect("MQTT", 4, None, "meter-7"),
            connect("MQTT", 4 | BRIDGE, None, "meter-7"),
            connect("MQTT", 5, Some(&[]), "meter-7"),
            connect("MQTT", 5, Some(&[0x11, 0, 0, 0, 60]), "meter-7"),
        ] {
            assert_eq!(parse_first_packet(&packet), found);
            for length in 0..packet.len() {
                assert_eq!(
                    parse_first_packet(&packet[..length]),
                    FirstPacket::More,
                    "{length} of {packet:?}"
                );
            }
        }
        assert_eq!(parse_first_packet(&connect("MQTT", 4, None, "")), FirstPacket::Other);
        assert_eq!(
            parse_first_packet(&connect("MQTT", 9, None, "meter-7")),
            FirstPacket::Other
        );
        assert_eq!(
            parse_first_packet(&connect("HTTP", 4, None, "meter-7")),
            FirstPacket::Other
        );
        assert_eq!(parse_first_packet(b"GET / HTTP/1.1\r\n"), FirstPacket::Other);
        let mut short = connect("MQTT", 4, None, "meter-7");
        short[1] = 12;
        assert_eq!(
            parse_first_packet(&short),
            FirstPacket::Other,
            "the packet ends inside the client ID"
        );
        assert_eq!(
            parse_first_packet(&[CONNECT, 0xff, 0xff, 0xff, 0xff]),
            FirstPacket::Other
        );
    }

    #[test]
    fn lengths_beyond_the_end_of_the_packet_are_rejected_at_once() {
        let whole = connect("MQTT", 4, None, "");
        // A client ID of 65,535 bytes, none of which has arrived, in a packet of twelve bytes.
        let mut long_id = whole.clone();
        long_id[12..].copy_from_slice(&[0xff, 0xff]);
        // Properties of 268,435,455 bytes in a packet of 14 bytes.
        let mut properties = connect("MQTT", 5, Some(&[]), "");
        properties.truncate(12);
        properties[1] = 14;
        properties.extend_from_slice(&[0xff, 0xff, 0xff, 0x7f]);
        // A packet that ends after the protocol name.
        let mut short = whole[..8].to_vec();
        short[1] = 6;
        for packet in [long_id, properties, short] {
            assert_eq!(parse_first_packet(&packet), FirstPacket::Other, "{packet:?}");
        }
        // Properties that fit into the packet may still arrive.
        let mut incomplete = connect("MQTT", 5, Some(&[]), "");
        incomplete.truncate(12);
        incomplete[1] = 100;
        incomplete.push(80);
        assert_eq!(parse_first_packet(&incomplete), FirstPacket::More);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_cause_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            parse_first_packet(&bytes);
            parse_first_packet(&[&[CONNECT][..], &bytes].concat());
        }
    }
}
