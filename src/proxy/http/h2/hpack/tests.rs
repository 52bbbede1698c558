use proptest::prelude::*;

use super::*;

fn decode(decoder: &mut Decoder, block: &[u8]) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut fields = Vec::new();
    decoder.decode(block, |name, value| {
        fields.push((name.to_vec(), value.to_vec()));
        Some(())
    })?;
    Some(fields)
}

fn decode_hex(decoder: &mut Decoder, hex: &str) -> Option<String> {
    let block: Vec<u8> = (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
        .collect();
    let fields = decode(decoder, &block)?;
    let lines = fields
        .iter()
        .map(|(name, value)| format!("{} {}", name.escape_ascii(), value.escape_ascii()));
    Some(lines.collect::<Vec<_>>().join("|"))
}

#[test]
fn the_requests_of_the_rfc_are_decoded() {
    // RFC 7541 appendix C.4.
    let mut decoder = Decoder::new();
    for (block, fields, size) in [
        (
            "828684418cf1e3c2e5f23a6ba0ab90f4ff",
            ":method GET|:scheme http|:path /|:authority www.example.com",
            57,
        ),
        (
            "828684be5886a8eb10649cbf",
            ":method GET|:scheme http|:path /|:authority www.example.com|cache-control no-cache",
            110,
        ),
        (
            "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
            ":method GET|:scheme https|:path /index.html|:authority www.example.com|custom-key custom-value",
            164,
        ),
        // A table of 110 bytes loses its oldest entry.
        ("3f4fbebf", "custom-key custom-value|cache-control no-cache", 107),
    ] {
        assert_eq!(
            (decode_hex(&mut decoder, block).as_deref(), decoder.table.size),
            (Some(fields), size)
        );
    }
    assert_eq!(decode_hex(&mut decoder, "c0"), None);
}

#[test]
fn invalid_blocks_are_rejected() {
    for (block, fault) in [
        ("80", "index 0"),
        ("be", "an index past the tables"),
        ("ff8080808001", "a number with too many bytes"),
        ("ff80", "an incomplete number"),
        ("040561", "an incomplete string"),
        ("3fe21f", "a table of 4,097 bytes"),
        ("8220", "a change of size after a field"),
        ("048118", "padding with zeros"),
        ("04821fff", "padding of more than seven bits"),
        ("0484ffffffff", "the code for the end of a string"),
    ] {
        assert_eq!(decode_hex(&mut Decoder::new(), block), None, "{fault}");
    }
}

#[test]
fn each_name_of_the_static_table_is_sent_as_its_index() {
    for (name, _) in STATIC_TABLE {
        let mut block = Vec::new();
        encode_field(name.to_uppercase().as_bytes(), |_| {}, &mut block);
        assert!(block.len() <= 3, "{name}");
        assert_eq!(decode(&mut Decoder::new(), &block), Some(vec![(name.into(), vec![])]));
    }
}

proptest! {
    #[test]
    fn a_field_is_decoded_as_it_was_encoded(name in "[A-Za-z-]{1,140}", value in " ?[ -~]{0,300}") {
        let mut block = Vec::new();
        encode_field(name.as_bytes(), |out| out.extend_from_slice(value.as_bytes()), &mut block);
        let expected = vec![(name.to_lowercase().into_bytes(), value.trim().into())];
        prop_assert_eq!(decode(&mut Decoder::new(), &block), Some(expected));
    }
}
