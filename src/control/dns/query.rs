//! Reads DNS queries (RFC 1035 section 4, RFC 6891). A look at the header rejects most invalid messages first.
//!
//! Names stay in the form that messages have. A DNS library would store each label on its own, and compare each one
//! again when it compresses the response. So a name with a hundred labels would cost several times as much as a usual
//! one, and attackers can send many of them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::counters::QueryResult;
use super::name::{LABEL_BYTES_MAX, WIRE_NAME_BYTES_MAX, WireName};
use super::response::{EDNS_BYTES, UDP_PAYLOAD_BYTES, response_options};

pub(super) const HEADER_BYTES: usize = 12;
/// Length of the type and the class, which follow the name in a question.
const TYPE_AND_CLASS_BYTES: usize = 4;
/// The first byte of a pointer to an earlier name is this or greater (RFC 1035 section 4.1.4).
const POINTER_MIN: usize = 0xc0;
/// Flag in the third byte of a message: it is a response.
const IS_RESPONSE: u8 = 0x80;
/// Bits of the third byte that a response copies: the kind of query, and whether recursion is desired.
const COPIED_FLAGS: u8 = 0x79;
const KIND_OF_QUERY: u8 = 0x78;
const IS_TRUNCATED: u8 = 0x02;
/// Flag in the fourth byte of a message, which a response copies: the client checks signatures itself (RFC 4035 section
/// 3.1.6).
const CHECKING_DISABLED: u8 = 0x10;
/// Maximum number of records after the question. A query has one for EDNS, and perhaps a signature.
const ADDITIONALS_MAX: u16 = 4;
/// Maximum number of options in the EDNS record. Clients send up to four.
const OPTIONS_MAX: usize = 16;
/// Number of the EDNS record type, `OPT`.
const OPT: u16 = 41;
/// Flag in the EDNS record: the sender understands DNSSEC (RFC 3225).
const DNSSEC_OK: u8 = 0x80;
/// Number of the EDNS option for client subnets (RFC 7871).
pub(super) const CLIENT_SUBNET: u16 = 8;
/// Numbers of the address families in a client subnet.
const FAMILY_NONE: u8 = 0;
const FAMILY_IPV4: u8 = 1;
const FAMILY_IPV6: u8 = 2;
/// Record types that ask for a whole zone: IXFR and AXFR.
const TRANSFERS: [u16; 2] = [251, 252];

/// The reason why a message gets no ordinary response.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum QueryError {
    /// The message is too short for a response, or is a response itself. It must not be answered, or two servers could
    /// send each other messages forever.
    #[error("the message is not a query")]
    NotAQuery,
    /// The message is malformed.
    #[error("the query is malformed")]
    Malformed,
    /// The message is an update, a notification or of another kind.
    #[error("queries of this kind are not supported")]
    NotSupported,
    /// The query asks for a whole zone.
    #[error("zone transfers are not allowed")]
    Transfer,
}

impl QueryError {
    /// Returns the result that metrics count.
    pub(super) fn result(self) -> QueryResult {
        if self == Self::Transfer {
            QueryResult::Refused
        } else {
            QueryResult::Malformed
        }
    }

    /// Returns the response code; `None` if the message must not be answered.
    fn response_code(self) -> Option<u8> {
        match self {
            Self::NotAQuery => None,
            Self::Malformed => Some(1),
            Self::NotSupported => Some(4),
            Self::Transfer => Some(5),
        }
    }
}

/// A message with one question, which is not decoded yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawQuery<'m> {
    message: &'m [u8],
    name: WireName<'m>,
    question_end: usize,
}

/// A resource record, whose data is not decoded yet (RFC 1035 section 4.1.3).
struct RawRecord<'m> {
    has_root_name: bool,
    record_type: u16,
    class: u16,
    ttl: [u8; 4],
    data: &'m [u8],
}

/// A decoded query.
#[derive(Debug)]
pub(super) struct DnsQuery<'m> {
    pub(super) message: &'m [u8],
    pub(super) name: WireName<'m>,
    /// Length of the header and the question, in bytes.
    pub(super) question_end: usize,
    pub(super) record_type: u16,
    pub(super) class: u16,
    pub(super) edns: Option<QueryEdns>,
}

/// The EDNS record of a query.
#[derive(Debug, Default, Eq, PartialEq)]
pub(super) struct QueryEdns {
    pub(super) version: u8,
    pub(super) payload_max: u16,
    pub(super) dnssec_ok: bool,
    pub(super) subnet: Option<QuerySubnet>,
}

/// The client subnet in a query (RFC 7871 section 6).
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct QuerySubnet {
    /// The option as it was received, which the response repeats.
    pub(super) option: Vec<u8>,
    /// First address of the subnet; `None` if the client does not want to be located.
    pub(super) address: Option<IpAddr>,
}

impl QuerySubnet {
    /// Returns the length of the subnet's prefix, in bits.
    pub(super) fn prefix(&self) -> u8 {
        self.option[2]
    }

    /// Returns the prefix length of the private range that contains the subnet. Its addresses say nothing about where a
    /// client is, unless a region lists them.
    pub(super) fn private_prefix(&self) -> Option<u8> {
        let range = match self.address? {
            IpAddr::V4(address) => match address.octets() {
                [10 | 127, ..] => 8,
                [100, 64..=127, ..] => 10,
                [172, 16..=31, ..] => 12,
                [169, 254, ..] | [192, 168, ..] => 16,
                _ => return None,
            },
            IpAddr::V6(address) => match address.octets() {
                [0xfc | 0xfd, ..] => 7,
                [0xfe, 0x80..=0xbf, ..] => 10,
                _ => return None,
            },
        };
        (range <= self.prefix()).then_some(range)
    }
}

impl<'m> RawQuery<'m> {
    /// Checks the header and the type of the question.
    pub(super) fn check_header(message: &'m [u8]) -> Result<Self, QueryError> {
        let header = message.get(..HEADER_BYTES).ok_or(QueryError::NotAQuery)?;
        let flags = header[2];
        let question_count = u16::from_be_bytes([header[4], header[5]]);
        let has_answers_or_authorities = header[6..10] != [0; 4];

        if flags & IS_RESPONSE != 0 {
            return Err(QueryError::NotAQuery);
        }
        if flags & KIND_OF_QUERY != 0 {
            return Err(QueryError::NotSupported);
        }
        if question_count != 1 {
            return Err(QueryError::Malformed);
        }

        let query = Self::read_question(message).ok_or(QueryError::Malformed)?;
        let [record_type, _] = query.type_and_class();
        if TRANSFERS.contains(&record_type) {
            return Err(QueryError::Transfer);
        }
        if has_answers_or_authorities {
            return Err(QueryError::Malformed);
        }
        Ok(query)
    }

    /// Reads the first question: its name, type and class.
    fn read_question(message: &'m [u8]) -> Option<Self> {
        let name = WireName::read(message.get(HEADER_BYTES..)?)?;
        let question_end = HEADER_BYTES + name.as_bytes().len() + TYPE_AND_CLASS_BYTES;
        (question_end <= message.len()).then_some(Self {
            message,
            name,
            question_end,
        })
    }

    /// Decodes the query.
    pub(super) fn decode(&self) -> Result<DnsQuery<'m>, QueryError> {
        let edns = self.read_edns()?;
        let [record_type, class] = self.type_and_class();
        Ok(DnsQuery {
            message: self.message,
            name: self.name,
            question_end: self.question_end,
            record_type,
            class,
            edns,
        })
    }

    fn type_and_class(&self) -> [u16; 2] {
        let end = self.question_end;
        [end - 4, end - 2].map(|at| u16::from_be_bytes([self.message[at], self.message[at + 1]]))
    }

    /// Reads the records after the question, and returns the EDNS record if there is one.
    fn read_edns(&self) -> Result<Option<QueryEdns>, QueryError> {
        let additional_count = u16::from_be_bytes([self.message[HEADER_BYTES - 2], self.message[HEADER_BYTES - 1]]);
        if additional_count > ADDITIONALS_MAX {
            return Err(QueryError::Malformed);
        }

        let mut edns = None;
        let mut rest = &self.message[self.question_end..];
        for _ in 0..additional_count {
            let (record, after_record) = split_record(rest).ok_or(QueryError::Malformed)?;
            rest = after_record;
            if record.record_type != OPT {
                continue;
            }
            // A query has at most one EDNS record, whose name is the root.
            if !record.has_root_name || edns.is_some() {
                return Err(QueryError::Malformed);
            }

            // EDNS gives the class and the TTL of its record other meanings (RFC 6891 section 6.1.2).
            let [_, version, flags, _] = record.ttl;
            edns = Some(QueryEdns {
                version,
                payload_max: record.class,
                dnssec_ok: flags & DNSSEC_OK != 0,
                subnet: find_client_subnet(record.data).ok_or(QueryError::Malformed)?,
            });
        }
        Ok(edns)
    }

    /// Writes an empty response that says that the full one is only available over TCP. It is no longer than the query.
    /// Returns true.
    pub(super) fn write_truncated_response(&self, out: &mut Vec<u8>) -> bool {
        write_empty_response(self.message, Some(self.question_end), IS_TRUNCATED, 0, out);
        self.answer_edns_record(out);
        true
    }

    /// Adds an EDNS record to an empty response if the query has one, with the client subnet. Otherwise, the resolver
    /// could take the peer for a server without EDNS (RFC 6891 section 6.1.1) or without client subnets (RFC 7871
    /// section 12.1), and send no more of them.
    fn answer_edns_record(&self, out: &mut Vec<u8>) {
        match self.read_edns() {
            Ok(Some(edns)) => write_edns_record(0, edns.dnssec_ok, &response_options(&edns, 0), out),
            Ok(None) => {}
            // An option is malformed, and cannot be repeated.
            Err(_) => {
                if let Some(dnssec_ok) = self.read_dnssec_ok() {
                    write_edns_record(0, dnssec_ok, &[], out);
                }
            }
        }
    }

    /// Returns whether the EDNS record, which resolvers send directly after the question, has the flag for DNSSEC.
    fn read_dnssec_ok(&self) -> Option<bool> {
        let record = self.message.get(self.question_end..self.question_end + EDNS_BYTES)?;
        let is_counted = self.message[HEADER_BYTES - 2..HEADER_BYTES] != [0, 0];
        (is_counted && record[0] == 0 && record[1..3] == OPT.to_be_bytes()).then_some(record[7] & DNSSEC_OK != 0)
    }
}

/// Writes the response to a message with this error. It repeats the question if there is a single, valid one. Returns
/// false if the message must not be answered.
pub(super) fn write_error_response(message: &[u8], error: QueryError, out: &mut Vec<u8>) -> bool {
    let Some(code) = error.response_code() else {
        return false;
    };
    let query = if message[4..6] == [0, 1] {
        RawQuery::read_question(message)
    } else {
        None
    };
    write_empty_response(message, query.map(|query| query.question_end), 0, code, out);
    if let Some(query) = query {
        query.answer_edns_record(out);
    }
    true
}

/// Writes a response without records. `question_end`: end of the question, if the response repeats it.
pub(super) fn write_empty_response(
    message: &[u8],
    question_end: Option<usize>,
    flags: u8,
    code: u8,
    out: &mut Vec<u8>,
) {
    out.clear();
    out.extend_from_slice(&message[..2]);
    let flags = message[2] & COPIED_FLAGS | IS_RESPONSE | flags;
    out.extend_from_slice(&[flags, message[3] & CHECKING_DISABLED | code]);
    out.extend_from_slice(&[0, u8::from(question_end.is_some()), 0, 0, 0, 0, 0, 0]);
    out.extend_from_slice(&message[HEADER_BYTES..question_end.unwrap_or(HEADER_BYTES)]);
}

/// Adds an EDNS record with these options to a response. `code`: the part of the response code that has no room in the
/// header.
pub(super) fn write_edns_record(code: u8, dnssec_ok: bool, options: &[u8], out: &mut Vec<u8>) {
    let [type_high, type_low] = OPT.to_be_bytes();
    let [size_high, size_low] = UDP_PAYLOAD_BYTES.to_be_bytes();
    let flags = if dnssec_ok { DNSSEC_OK } else { 0 };
    out.extend_from_slice(&[0, type_high, type_low, size_high, size_low, code, 0, flags, 0]);
    out.extend_from_slice(&u16::try_from(options.len()).unwrap_or_default().to_be_bytes());
    out.extend_from_slice(options);
    out[HEADER_BYTES - 1] = 1;
}

/// Returns the record with which `bytes` begin, and the bytes after it; `None` if the record is malformed.
fn split_record(bytes: &[u8]) -> Option<(RawRecord<'_>, &[u8])> {
    let (name, rest) = bytes.split_at_checked(record_name_length(bytes)?)?;
    let (&record_type, rest) = rest.split_first_chunk::<2>()?;
    let (&class, rest) = rest.split_first_chunk::<2>()?;
    let (&ttl, rest) = rest.split_first_chunk::<4>()?;
    let (&data_length, rest) = rest.split_first_chunk::<2>()?;
    let (data, rest) = rest.split_at_checked(u16::from_be_bytes(data_length).into())?;

    let record = RawRecord {
        has_root_name: matches!(name, [0]),
        record_type: u16::from_be_bytes(record_type),
        class: u16::from_be_bytes(class),
        ttl,
        data,
    };
    Some((record, rest))
}

/// Returns the length of the name with which `bytes` begin. In a record, a name ends with a zero or with a pointer to an
/// earlier name.
fn record_name_length(bytes: &[u8]) -> Option<usize> {
    let mut position = 0;
    while position < bytes.len() && position < WIRE_NAME_BYTES_MAX {
        match usize::from(bytes[position]) {
            0 => return Some(position + 1),
            length @ 1..=LABEL_BYTES_MAX => position += 1 + length,
            POINTER_MIN.. => return Some(position + 2),
            _ => return None,
        }
    }
    None
}

/// Reads the options of an EDNS record, and returns the client subnet if there is one. Returns `None` if an option is
/// malformed, or if there are too many.
fn find_client_subnet(mut options: &[u8]) -> Option<Option<QuerySubnet>> {
    let mut subnet = None;
    for _ in 0..OPTIONS_MAX {
        if options.is_empty() {
            break;
        }
        let (head, rest) = options.split_at_checked(4)?;
        let code = u16::from_be_bytes([head[0], head[1]]);
        let length = u16::from_be_bytes([head[2], head[3]]);
        let (data, rest) = rest.split_at_checked(length.into())?;
        if code == CLIENT_SUBNET {
            subnet = Some(read_subnet(data)?);
        }
        options = rest;
    }
    options.is_empty().then_some(subnet)
}

/// Reads the option with the client subnet; `None` if it is malformed. The address must be truncated to the prefix: a
/// /20 has three bytes, whose last four bits are zero (RFC 7871 section 6).
fn read_subnet(option: &[u8]) -> Option<QuerySubnet> {
    let (&[family_high, family, prefix, scope], address) = option.split_first_chunk::<4>()?;
    let bits = usize::from(prefix);
    if family_high != 0 || scope != 0 || !is_truncated_to_prefix(address, bits) {
        return None;
    }

    let mut octets = [0; 16];
    octets.get_mut(..address.len())?.copy_from_slice(address);
    let address = match family {
        // With an empty prefix, the client asks not to be located.
        FAMILY_NONE | FAMILY_IPV4 | FAMILY_IPV6 if bits == 0 => None,
        FAMILY_IPV4 if bits <= 32 => Some(Ipv4Addr::new(octets[0], octets[1], octets[2], octets[3]).into()),
        FAMILY_IPV6 => Some(Ipv6Addr::from(octets).into()),
        _ => return None,
    };
    Some(QuerySubnet {
        option: option.to_vec(),
        address,
    })
}

/// Returns true if `address` has just enough bytes for the prefix, and all bits after the prefix are zero.
fn is_truncated_to_prefix(address: &[u8], prefix_bits: usize) -> bool {
    if address.len() != prefix_bits.div_ceil(8) {
        return false;
    }

    // The shift drops the bits of the prefix and leaves the padding.
    let bits_in_last_byte = prefix_bits % 8;
    bits_in_last_byte == 0 || address.last().is_some_and(|last| last << bits_in_last_byte == 0)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Message;
    use hickory_proto::rr::RecordType;
    use hickory_proto::rr::rdata::opt::{EdnsCode, EdnsOption};
    use proptest::prelude::*;

    use super::super::samples::{EDNS, query_bytes, with_edns};
    use super::*;

    fn read(message: &[u8]) -> Result<DnsQuery<'_>, QueryError> {
        RawQuery::check_header(message)?.decode()
    }

    /// Returns whether a response repeats the client subnet, for all clients.
    fn has_subnet(response: &Message) -> bool {
        let option = response.edns.as_ref().and_then(|edns| edns.option(EdnsCode::Subnet));
        matches!(option, Some(EdnsOption::Subnet(subnet)) if subnet.scope_prefix() == 0)
    }

    /// Returns the client subnet in a query with this option.
    fn subnet(option: &[u8]) -> Result<Option<IpAddr>, QueryError> {
        let message = with_edns(&query_bytes("edge.example", RecordType::A), option);
        Ok(read(&message)?.edns.unwrap().subnet.unwrap().address)
    }

    #[test]
    fn a_query_is_decoded_with_its_edns_record() {
        let message = query_bytes("Edge.example", RecordType::AAAA);
        let query = read(&message).unwrap();
        assert_eq!(
            (query.name.as_bytes(), query.record_type, query.class),
            (&b"\x04Edge\x07example\x00"[..], 28, 1)
        );
        assert_eq!((query.edns, query.question_end), (None, 30));
        let mut with_edns = [&query_bytes("edge.example", RecordType::A)[..], EDNS].concat();
        assert_eq!(
            read(&with_edns).unwrap().edns,
            None,
            "the header does not count the record"
        );
        with_edns[11] = 1;
        let edns = read(&with_edns).unwrap().edns.unwrap();
        assert_eq!((edns.version, edns.payload_max, edns.subnet), (0, 1_232, None));
    }

    #[test]
    fn a_client_subnet_is_an_address_that_is_cut_to_its_prefix() {
        assert_eq!(
            subnet(&[0, 1, 24, 0, 203, 0, 113]),
            Ok(Some("203.0.113.0".parse().unwrap()))
        );
        assert_eq!(
            subnet(&[0, 1, 20, 0, 203, 0, 112]),
            Ok(Some("203.0.112.0".parse().unwrap()))
        );
        assert_eq!(
            subnet(&[0, 2, 32, 0, 0x20, 1, 0xd, 0xb8]),
            Ok(Some("2001:db8::".parse().unwrap()))
        );
        assert_eq!(subnet(&[0, 1, 0, 0]), Ok(None));
        assert_eq!(subnet(&[0, 0, 0, 0]), Ok(None), "dig +subnet=0 names no address family");
        for malformed in [
            &[0, 1, 24, 0, 203, 0][..],
            &[0, 1, 24, 0, 203, 0, 113, 7],
            &[0, 1, 20, 0, 203, 0, 113],
            &[0, 1, 24, 24, 203, 0, 113],
            &[0, 1, 33, 0, 203, 0, 113, 7, 0],
            &[0, 3, 8, 0, 1],
            &[0, 1],
        ] {
            assert_eq!(subnet(malformed), Err(QueryError::Malformed), "{malformed:?}");
        }
    }

    #[test]
    fn long_names_and_records_are_read_up_to_their_limits() {
        let deep = query_bytes(&"a.".repeat(127), RecordType::A);
        assert_eq!(read(&deep).unwrap().name.as_bytes().len(), WIRE_NAME_BYTES_MAX);
        let too_long = [&deep[..HEADER_BYTES], &[1, b'a'], &deep[HEADER_BYTES..]].concat();
        assert_eq!(read(&too_long).unwrap_err(), QueryError::Malformed);
        let options = |count: usize| {
            let mut message = [&query_bytes("edge.example", RecordType::A)[..], &EDNS[..10]].concat();
            message[11] = 1;
            message.push(u8::try_from(4 * count).unwrap());
            message.extend([0_u8, 12, 0, 0].repeat(count));
            read(&message).map(|query| query.edns.is_some())
        };
        assert_eq!(
            [OPTIONS_MAX, OPTIONS_MAX + 1].map(options),
            [Ok(true), Err(QueryError::Malformed)]
        );
        // Records other than the EDNS record can refer to the name in the question.
        let mut signed = [
            &query_bytes("edge.example", RecordType::A)[..],
            &[0xc0, 12, 0, 250, 0, 255],
            &[0; 6],
        ]
        .concat();
        signed[11] = 1;
        assert_eq!(read(&signed).unwrap().edns, None);
        signed[30 + 3] = 41;
        assert_eq!(
            read(&signed).unwrap_err(),
            QueryError::Malformed,
            "the EDNS record belongs to the root"
        );
    }

    #[test]
    fn other_messages_are_rejected_by_their_header() {
        let query = query_bytes("edge.example", RecordType::A);
        let changed = |at: usize, byte: u8| {
            let mut message = query.clone();
            message[at] = byte;
            read(&message).map(|_| ())
        };
        assert_eq!(changed(2, 0x80), Err(QueryError::NotAQuery));
        assert_eq!(changed(2, 0x28), Err(QueryError::NotSupported));
        assert_eq!(changed(5, 2), Err(QueryError::Malformed));
        assert_eq!(changed(7, 1), Err(QueryError::Malformed));
        assert_eq!(changed(12, 0xc0), Err(QueryError::Malformed));
        for transfer in [RecordType::AXFR, RecordType::IXFR] {
            assert_eq!(
                read(&query_bytes("edge.example", transfer)).unwrap_err(),
                QueryError::Transfer
            );
        }
        let mut out = Vec::new();
        assert!(!write_error_response(&query, QueryError::NotAQuery, &mut out));
        let two_questions = [&query[..5], &[2], &query[6..]].concat();
        assert!(write_error_response(&two_questions, QueryError::Malformed, &mut out) && out.len() == HEADER_BYTES);
    }

    #[test]
    fn an_error_response_has_an_edns_record_if_the_query_has_one() {
        let query = query_bytes("edge.example", RecordType::A);
        // The address of this client subnet is shorter than its prefix.
        let malformed = with_edns(&query, &[0, 1, 24, 0, 203, 0]);
        assert_eq!(read(&malformed).unwrap_err(), QueryError::Malformed);
        let valid = with_edns(&query, &[0, 2, 32, 0, 0x20, 1, 0xd, 0xb8]);
        let mut out = Vec::new();
        for error in [QueryError::Malformed, QueryError::NotSupported, QueryError::Transfer] {
            for (message, has_edns, repeats_subnet) in
                [(&query, false, false), (&malformed, true, false), (&valid, true, true)]
            {
                assert!(write_error_response(message, error, &mut out) && out.len() <= message.len());
                let response = Message::from_vec(&out).unwrap();
                assert_eq!(
                    (response.queries.len(), response.edns.is_some()),
                    (1, has_edns),
                    "{error}"
                );
                assert_eq!(has_subnet(&response), repeats_subnet, "{error}");
            }
        }
    }

    #[test]
    fn a_truncated_response_is_no_longer_than_the_query() {
        let query = query_bytes("edge.example", RecordType::A);
        let mut out = Vec::new();
        RawQuery::check_header(&query)
            .unwrap()
            .write_truncated_response(&mut out);
        assert_eq!(out.len(), query.len());
        assert_eq!((out[2] & 0x82, &out[HEADER_BYTES..]), (0x82, &query[HEADER_BYTES..]));
        let with_edns = with_edns(&query, &[0, 1, 24, 0, 203, 0, 113]);
        RawQuery::check_header(&with_edns)
            .unwrap()
            .write_truncated_response(&mut out);
        assert!(out.len() <= with_edns.len());
        let response = Message::from_vec(&out).unwrap();
        assert!(response.metadata.truncation && has_subnet(&response), "{response:?}");
    }

    proptest! {
        #[test]
        fn arbitrary_messages_do_not_panic(message in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut out = Vec::new();
            match RawQuery::check_header(&message) {
                Ok(query) => {
                    let _ = query.decode();
                    let _ = query.write_truncated_response(&mut out);
                }
                Err(error) => _ = write_error_response(&message, error, &mut out),
            }
            prop_assert!(out.len() <= message.len());
        }

        #[test]
        fn arbitrary_records_after_a_valid_question_do_not_panic(rest in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut message = query_bytes("edge.example", RecordType::A);
            message[11] = 1;
            message.extend(rest);
            let _ = read(&message);
        }
    }
}
