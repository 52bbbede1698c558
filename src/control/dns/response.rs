//! Writes DNS responses. A response over UDP is at most three times as long as its query, so that nobody can use a peer
//! to flood others from a forged address.

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use super::directory::AddressFamily;
use super::name::WIRE_NAME_BYTES_MAX;
use super::query::{CLIENT_SUBNET, DnsQuery, HEADER_BYTES, QueryEdns, write_edns_record, write_empty_response};

/// Ratio of the length of a response over UDP to that of its query.
const AMPLIFICATION_MAX: usize = 3;
/// Maximum length of a response over UDP to a query without EDNS (RFC 1035 section 4.2.1).
const PLAIN_UDP_BYTES_MAX: usize = 512;
/// Length of a UDP message that is never fragmented, which responses announce as the limit for queries.
pub(super) const UDP_PAYLOAD_BYTES: u16 = 1_232;
/// Length of an EDNS record without options.
pub(super) const EDNS_BYTES: usize = 11;
/// Length of a record with an address, besides the address. Its name refers to the question.
const RECORD_BYTES: usize = 12;

/// Positions of the record counts in the header of a message (RFC 1035 section 4.1.1).
const ANSWER_COUNT_BYTES: Range<usize> = 6..8;
const AUTHORITY_COUNT_LOW_BYTE: usize = 9;
/// Flag in the third byte of a message: the response comes from a server that is responsible for the name.
const IS_AUTHORITATIVE: u8 = 0x04;
/// Response codes (RFC 1035 section 4.1.1). `BADVERS` is 16, of which the EDNS record has the higher bits.
const NO_ERROR: u8 = 0;
const NAME_ERROR: u8 = 3;
const REFUSED: u8 = 5;
const BAD_VERSION_HIGH: u8 = 1;
/// Record types.
const A: u16 = 1;
pub(super) const TXT: u16 = 16;
const AAAA: u16 = 28;
pub(super) const ANY: u16 = 255;
pub(super) const SOA: u16 = 6;
/// The class of all records: internet.
pub(super) const CLASS_IN: u16 = 1;
/// Pointer to a name at the start of a message (RFC 1035 section 4.1.4). The position of the name is added.
const POINTER: u16 = 0xc000;

/// First label of the email address in the SOA record, after its length.
const SOA_CONTACT: &[u8] = b"\x0ahostmaster";
const SOA_SERIAL: u32 = 1;
/// Times in the SOA record that only matter to secondary servers, which cannot exist here.
const SOA_REFRESH_S: u32 = 3_600;
const SOA_RETRY_S: u32 = 600;
const SOA_EXPIRE_S: u32 = 86_400;

/// The protocol over which a query arrived.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum DnsTransport {
    Udp,
    Tcp,
}

/// A name that has a SOA record: a listed name is a zone of its own. Resolvers need the record to remember that a name
/// has no such record (RFC 2308 section 5).
#[derive(Clone, Copy, Debug)]
pub(super) struct DnsZone {
    /// Length of the name in messages. The name in the question ends with it.
    pub(super) name_length: usize,
    pub(super) ttl: Duration,
}

/// The answer to a query.
#[derive(Debug)]
pub(super) enum DnsAnswer {
    /// The name has these addresses. The answer holds for clients whose addresses begin with this many bits of the
    /// client subnet.
    Addresses(Vec<IpAddr>, Duration, u8),
    /// The name has TXT records with these texts, each of at most 255 bytes.
    Texts(Vec<String>, Duration),
    /// The name has this SOA record, which the query asks for.
    Authority(DnsZone),
    /// The name exists, but has no such record. Resolvers may remember this for as long as an address.
    NoData(DnsZone),
    /// There is no such name in this zone.
    UnknownName(DnsZone),
    /// The peer does not answer for this name.
    Refused,
    /// The EDNS version of the query is not supported.
    BadVersion,
}

/// Returns how many addresses may be in the response to a query, at least one.
pub(super) fn addresses_max(query: &DnsQuery<'_>, family: AddressFamily, transport: DnsTransport) -> usize {
    if transport == DnsTransport::Tcp {
        return usize::MAX;
    }

    let accepted = query
        .edns
        .as_ref()
        .map_or(0, |edns| edns.payload_max.min(UDP_PAYLOAD_BYTES));
    let most = (query.message.len() * AMPLIFICATION_MAX).min(PLAIN_UDP_BYTES_MAX.max(accepted.into()));
    let edns = query.edns.as_ref().map_or(0, |edns| {
        EDNS_BYTES + edns.subnet.as_ref().map_or(0, |subnet| 4 + subnet.option.len())
    });
    let address = match family {
        AddressFamily::V4 => 4,
        AddressFamily::V6 => 16,
    };
    (most.saturating_sub(query.question_end + edns) / (RECORD_BYTES + address)).max(1)
}

/// Writes the response to a query.
pub(super) fn write_response(query: &DnsQuery<'_>, answer: &DnsAnswer, out: &mut Vec<u8>) {
    let (flags, code) = match answer {
        DnsAnswer::UnknownName(_) => (IS_AUTHORITATIVE, NAME_ERROR),
        DnsAnswer::Refused => (0, REFUSED),
        DnsAnswer::BadVersion => (0, NO_ERROR),
        _ => (IS_AUTHORITATIVE, NO_ERROR),
    };
    write_empty_response(query.message, Some(query.question_end), flags, code, out);

    write_answer_records(query, answer, out);
    if let Some(edns) = &query.edns {
        write_answer_edns(edns, answer, out);
    }
}

/// Adds the answer and authority records to a response, and sets their counts in its header.
fn write_answer_records(query: &DnsQuery<'_>, answer: &DnsAnswer, out: &mut Vec<u8>) {
    // The name in the question follows the header.
    let name_at = HEADER_BYTES;
    let (answer_count, authority_count) = match answer {
        DnsAnswer::Addresses(addresses, ttl, _) => {
            for address in addresses {
                match address {
                    IpAddr::V4(address) => write_record(name_at, A, *ttl, &address.octets(), out),
                    IpAddr::V6(address) => write_record(name_at, AAAA, *ttl, &address.octets(), out),
                }
            }
            (addresses.len(), 0)
        }
        DnsAnswer::Texts(texts, ttl) => {
            for text in texts {
                let length = u8::try_from(text.len()).unwrap_or_default();
                write_record(name_at, TXT, *ttl, &[&[length], text.as_bytes()].concat(), out);
            }
            (texts.len(), 0)
        }
        DnsAnswer::Authority(zone) => {
            write_soa_record(query, *zone, out);
            (1, 0)
        }
        DnsAnswer::NoData(zone) | DnsAnswer::UnknownName(zone) => {
            write_soa_record(query, *zone, out);
            (0, 1)
        }
        DnsAnswer::Refused | DnsAnswer::BadVersion => (0, 0),
    };

    out[ANSWER_COUNT_BYTES].copy_from_slice(&u16::try_from(answer_count).unwrap_or(u16::MAX).to_be_bytes());
    out[AUTHORITY_COUNT_LOW_BYTE] = authority_count;
}

/// Adds the EDNS record that responds to the EDNS record of the query.
fn write_answer_edns(edns: &QueryEdns, answer: &DnsAnswer, out: &mut Vec<u8>) {
    let subnet_scope = match answer {
        DnsAnswer::Addresses(_, _, client_bits) => *client_bits,
        _ => 0,
    };
    let extended_code = if matches!(answer, DnsAnswer::BadVersion) {
        BAD_VERSION_HIGH
    } else {
        0
    };
    write_edns_record(
        extended_code,
        edns.dnssec_ok,
        &response_options(edns, subnet_scope),
        out,
    );
}

/// Adds a record to a response. `name_at`: the position of its name in the message.
fn write_record(name_at: usize, record_type: u16, ttl: Duration, data: &[u8], out: &mut Vec<u8>) {
    for field in [pointer_to(name_at), record_type, CLASS_IN] {
        out.extend_from_slice(&field.to_be_bytes());
    }
    out.extend_from_slice(&ttl_s(ttl).to_be_bytes());
    out.extend_from_slice(&u16::try_from(data.len()).unwrap_or_default().to_be_bytes());
    out.extend_from_slice(data);
}

/// Adds the SOA record of a zone. Its name is the one in the question, so its letters have the same case, which many
/// resolvers choose at random.
fn write_soa_record(query: &DnsQuery<'_>, zone: DnsZone, out: &mut Vec<u8>) {
    let name_at = HEADER_BYTES + query.name.as_bytes().len() - zone.name_length;
    let name = pointer_to(name_at).to_be_bytes();
    let mut data = name.to_vec();
    // The email address would be too long if the name has the maximum length.
    if zone.name_length + SOA_CONTACT.len() <= WIRE_NAME_BYTES_MAX {
        data.extend_from_slice(SOA_CONTACT);
    }
    data.extend_from_slice(&name);
    for number in [SOA_SERIAL, SOA_REFRESH_S, SOA_RETRY_S, SOA_EXPIRE_S, ttl_s(zone.ttl)] {
        data.extend_from_slice(&number.to_be_bytes());
    }
    write_record(name_at, SOA, zone.ttl, &data, out);
}

/// Returns a pointer to the name at this position, which is in the question.
fn pointer_to(name_at: usize) -> u16 {
    POINTER | u16::try_from(name_at).unwrap_or_default()
}

/// Returns the EDNS options of a response. It repeats the client subnet, and says for which part of it the answer holds
/// (RFC 7871 section 7.2.1). Resolvers use an answer without records for all clients, whatever it says (section 7.4).
pub(super) fn response_options(query: &QueryEdns, client_bits: u8) -> Vec<u8> {
    let Some(subnet) = &query.subnet else { return Vec::new() };
    let mut option = subnet.option.clone();
    option[3] = client_bits;
    let length = u16::try_from(option.len()).unwrap_or_default();
    [&CLIENT_SUBNET.to_be_bytes()[..], &length.to_be_bytes()[..], &option[..]].concat()
}

fn ttl_s(ttl: Duration) -> u32 {
    u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX).max(1)
}

/// Returns the family of the addresses that a query asks for; `None` if it asks for other records. A query for any
/// record gets those of one type (RFC 8482 section 4.1).
pub(super) fn requested_family(record_type: u16) -> Option<AddressFamily> {
    match record_type {
        A | ANY => Some(AddressFamily::V4),
        AAAA => Some(AddressFamily::V6),
        _ => None,
    }
}
