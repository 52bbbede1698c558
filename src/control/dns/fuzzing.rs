//! The fuzz target for DNS queries.

use std::net::Ipv6Addr;
use std::time::Duration;

use super::directory::AddressFamily;
use super::query::{QueryError, RawQuery, write_error_response};
use super::response::{DnsAnswer, DnsTransport, addresses_max, write_response};

/// Checks that no response to a message can flood a forged sender, or be taken for a query.
pub(crate) fn check_query(message: &[u8]) {
    let raw = RawQuery::check_header(message);
    let mut truncated = Vec::new();
    if raw.is_ok_and(|raw| raw.write_truncated_response(&mut truncated)) {
        check_response(message, &truncated, 1);
    }

    let mut response = Vec::new();
    match raw.and_then(|raw| raw.decode()) {
        Ok(query) => {
            let count = addresses_max(&query, AddressFamily::V6, DnsTransport::Udp);
            let answer = DnsAnswer::Addresses(vec![Ipv6Addr::LOCALHOST.into(); count], Duration::from_secs(20), 0);
            write_response(&query, &answer, &mut response);
            check_response(message, &response, 3);
        }
        Err(error) if write_error_response(message, error, &mut response) => check_response(message, &response, 1),
        Err(error) => assert_eq!(error, QueryError::NotAQuery),
    }
}

fn check_response(query: &[u8], response: &[u8], amplification_max: usize) {
    assert!(
        response.len() <= amplification_max * query.len(),
        "{query:?} gets {response:?}"
    );
    assert_eq!(response[..2], query[..2]);
    assert_eq!(RawQuery::check_header(response).err(), Some(QueryError::NotAQuery));
}

/// Returns a plain query, and one with EDNS and a client subnet.
pub(crate) fn sample_queries() -> Vec<Vec<u8>> {
    let header = &b"\x12\x34\x01\0\0\x01\0\0\0\0\0"[..];
    let question = &b"\x03www\x04test\0\0\x1c\0\x01"[..];
    let edns = b"\0\0\x29\x04\xd0\0\0\0\0\0\x0b\0\x08\0\x07\0\x01\x18\0\xc0\0\x02";
    vec![
        [header, &[0], question].concat(),
        [header, &[1], question, edns].concat(),
    ]
}
