//! Responds to DNS queries. What costs more than a look at the header comes after the rate limit.
//!
//! Queries for types such as `CAA`, `NS` and `TXT` succeed without a record, so certificate authorities check the
//! parent domain.

use std::hash::RandomState;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use evenkeel_core::geo::GeoCell;
use evenkeel_core::sys::Rng;
use evenkeel_core::tls::SharedTls;

use super::counters::{DnsCounters, QueryResult};
use super::directory::{AddressFamily, Directory, FoundName, ListedName};
use super::query::{DnsQuery, RawQuery, write_error_response};
use super::rate_limit::DnsClientLimits;
use super::response::{
    ANY, CLASS_IN, DnsAnswer, DnsTransport, DnsZone, SOA, TXT, addresses_max, requested_family, write_response,
};

/// Time for which resolvers may remember the answer to a challenge, or that there is none.
const CHALLENGE_TTL: Duration = Duration::from_secs(1);
/// Maximum number of TXT records of a challenge: for a name and its wildcard, in two orders. They fit into 512 bytes.
const CHALLENGE_RECORDS_MAX: usize = 4;

/// Responds to DNS queries from the current directory.
#[derive(Debug)]
pub(super) struct Responder {
    pub(super) directory: Arc<ArcSwap<Directory>>,
    pub(super) geo: GeoCell,
    pub(super) tls: SharedTls,
    pub(super) counters: Arc<DnsCounters>,
    pub(super) limits: DnsClientLimits,
}

/// A received message.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceivedQuery<'m> {
    pub(super) bytes: &'m [u8],
    pub(super) from: IpAddr,
    pub(super) transport: DnsTransport,
}

impl Responder {
    pub(super) fn new(
        directory: Arc<ArcSwap<Directory>>,
        geo: GeoCell,
        tls: SharedTls,
        counters: Arc<DnsCounters>,
        secret: RandomState,
        now: Instant,
    ) -> Self {
        Self {
            directory,
            geo,
            tls,
            counters,
            limits: DnsClientLimits::new(secret, now),
        }
    }

    /// Writes the response to a message into `out`. Returns false if there is none.
    pub(super) fn respond(&self, message: ReceivedQuery<'_>, now: Instant, rng: &mut Rng, out: &mut Vec<u8>) -> bool {
        let ReceivedQuery { bytes, from, transport } = message;
        let directory = self.directory.load();
        let checked = RawQuery::check_header(bytes);
        if transport == DnsTransport::Udp && self.limits.exceeds_rate_after_counting(from, directory.rate_limit, now) {
            return self.respond_over_rate_limit(checked.as_ref().ok(), out);
        }

        let query = match checked.and_then(|query| query.decode()) {
            Ok(query) => query,
            Err(error) => {
                self.counters.count(error.result());
                return write_error_response(bytes, error, out);
            }
        };

        let answer = self.find_answer(&directory, &query, from, transport, rng);
        self.counters.count(match &answer {
            DnsAnswer::Addresses(..) | DnsAnswer::Texts(..) | DnsAnswer::Authority(..) => QueryResult::Answered,
            DnsAnswer::NoData(..) => QueryResult::NoData,
            DnsAnswer::UnknownName(..) => QueryResult::UnknownName,
            DnsAnswer::Refused => QueryResult::Refused,
            DnsAnswer::BadVersion => QueryResult::Malformed,
        });
        write_response(&query, &answer, out);
        true
    }

    /// Counts a query over the rate limit; `query` is `None` if it is invalid. Every second query gets a short response
    /// that makes real clients repeat the query over TCP. Returns true if it has written a response into `out`.
    fn respond_over_rate_limit(&self, query: Option<&RawQuery<'_>>, out: &mut Vec<u8>) -> bool {
        let earlier_queries = self.counters.increment_rate_limited();
        match query {
            Some(query) if earlier_queries.is_multiple_of(2) => query.write_truncated_response(out),
            _ => false,
        }
    }

    fn find_answer(
        &self,
        directory: &Directory,
        query: &DnsQuery<'_>,
        from: IpAddr,
        transport: DnsTransport,
        rng: &mut Rng,
    ) -> DnsAnswer {
        if query.edns.as_ref().is_some_and(|edns| edns.version > 0) {
            return DnsAnswer::BadVersion;
        }
        if query.class != CLASS_IN {
            return DnsAnswer::Refused;
        }
        if let Some(texts) = self.tls.challenges().for_dns(query.name.as_bytes()) {
            return challenge_answer(query, texts);
        }

        let zone = |name: &ListedName| DnsZone {
            name_length: name.settings.name.wire_length(),
            ttl: name.settings.ttl,
        };
        let name = match directory.find(&query.name) {
            FoundName::Listed(name) => name,
            FoundName::Parent(ttl) => {
                return DnsAnswer::NoData(DnsZone {
                    name_length: query.name.as_bytes().len(),
                    ttl,
                });
            }
            FoundName::Below(name) => return DnsAnswer::UnknownName(zone(name)),
            FoundName::Unlisted => return DnsAnswer::Refused,
        };

        if query.record_type == SOA {
            return DnsAnswer::Authority(zone(name));
        }
        match self.choose_addresses(directory, name, query, from, transport, rng) {
            Some((addresses, client_bits)) if !addresses.is_empty() => {
                DnsAnswer::Addresses(addresses, name.settings.ttl, client_bits)
            }
            _ => DnsAnswer::NoData(zone(name)),
        }
    }

    /// Chooses the addresses for the client of a query, and returns them with the number of bits of the client subnet
    /// on which they depend; `None` if the query asks for other records.
    fn choose_addresses(
        &self,
        directory: &Directory,
        name: &ListedName,
        query: &DnsQuery<'_>,
        from: IpAddr,
        transport: DnsTransport,
        rng: &mut Rng,
    ) -> Option<(Vec<IpAddr>, u8)> {
        let mut family = requested_family(query.record_type)?;
        let (client, prefix) = identify_client(directory, query, from);
        let region = directory.client_region(client, |client| self.geo.locate(client));

        let mut chosen = directory.choose_addresses(name, family, region, rng, |_, _| ());
        if chosen.addresses.is_empty() && query.record_type == ANY {
            family = AddressFamily::V6;
            let ipv4_depends_on_client = chosen.depends_on_client;
            chosen = directory.choose_addresses(name, family, region, rng, |_, _| ());
            chosen.depends_on_client |= ipv4_depends_on_client;
        }
        chosen.addresses.truncate(addresses_max(query, family, transport));

        let client_bits = if chosen.depends_on_client { prefix } else { 0 };
        Some((chosen.addresses, client_bits))
    }
}

/// Returns the address by which the client is located, and the prefix length of the subnet for which the answer holds.
/// The address is the client subnet of the query, or else the sender.
fn identify_client(directory: &Directory, query: &DnsQuery<'_>, sender: IpAddr) -> (IpAddr, u8) {
    let Some(subnet) = query.edns.as_ref().and_then(|edns| edns.subnet.as_ref()) else {
        return (sender, 0);
    };
    let Some(address) = subnet.address else {
        return (sender, subnet.prefix());
    };

    // A private subnet says nothing about the location unless a region lists it. So the whole private range, such as
    // 10.0.0.0/8, gets the answer for the sender (RFC 7871 section 10).
    if !directory.lists_address(address)
        && let Some(private_prefix) = subnet.private_prefix()
    {
        return (sender, private_prefix);
    }
    (address, subnet.prefix())
}

/// Returns the answer to a query for the name of a DNS challenge, which is a zone of its own.
fn challenge_answer(query: &DnsQuery<'_>, mut texts: Vec<String>) -> DnsAnswer {
    let zone = DnsZone {
        name_length: query.name.as_bytes().len(),
        ttl: CHALLENGE_TTL,
    };
    texts.truncate(CHALLENGE_RECORDS_MAX);
    match query.record_type {
        TXT if !texts.is_empty() => DnsAnswer::Texts(texts, CHALLENGE_TTL),
        SOA => DnsAnswer::Authority(zone),
        _ => DnsAnswer::NoData(zone),
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;
    use hickory_proto::op::{Message, ResponseCode};
    use hickory_proto::rr::rdata::opt::{EdnsCode, EdnsOption};
    use hickory_proto::rr::{Name, RData, RecordType};

    use super::super::samples::{EDNS, ip, listed, peer, query_bytes, regions, settings, view, with_edns};
    use super::super::settings::NameSettings;
    use super::*;

    /// The client subnet 203.0.113.0/24, which is in `eu`.
    const EU_SUBNET: &[u8] = &[0, 1, 24, 0, 203, 0, 113];
    const US_CLIENT: &str = "198.51.100.7";

    /// Returns a responder for `edge.example`, with a peer in each region; that in `eu` also has IPv6.
    fn responder(name: NameSettings) -> Responder {
        let mut peers = vec![
            peer("ams", "eu", "192.0.2.1"),
            peer("nyc", "us", "192.0.2.2"),
            peer("own", "ap", "192.0.2.3"),
        ];
        peers[0].addresses.push(ip("2001:db8::1"));
        let now = sys::now();
        let directory = Directory::new(
            &settings(vec![name]),
            view(&[], regions(), Vec::new(), |_| ()),
            peers,
            now,
        );
        let directory = Arc::new(ArcSwap::from_pointee(directory));
        Responder::new(
            directory,
            GeoCell::default(),
            SharedTls::default(),
            Arc::default(),
            RandomState::new(),
            now,
        )
    }

    fn respond_at(responder: &Responder, query: &[u8], from: &str, now: Instant) -> Option<Message> {
        let message = ReceivedQuery {
            bytes: query,
            from: ip(from),
            transport: DnsTransport::Udp,
        };
        let mut out = Vec::new();
        let is_answered = responder.respond(message, now, &mut Rng::from_seed(1), &mut out);
        is_answered.then(|| Message::from_vec(&out).unwrap())
    }

    fn respond(query: &[u8], from: &str) -> Message {
        respond_at(&responder(listed("edge.example", None)), query, from, sys::now()).unwrap()
    }

    fn ask(name: &str, record_type: RecordType) -> Message {
        respond(&query_bytes(name, record_type), US_CLIENT)
    }

    fn addresses(message: &Message) -> Vec<IpAddr> {
        let address = |data: &RData| match data {
            RData::A(address) => Some(address.0.into()),
            RData::AAAA(address) => Some(address.0.into()),
            _ => None,
        };
        message
            .answers
            .iter()
            .filter_map(|record| address(&record.data))
            .collect()
    }

    /// Returns a responder that knows the region of no client.
    fn responder_without_regions(directory: Directory, now: Instant) -> Responder {
        let directory = Arc::new(ArcSwap::from_pointee(directory));
        Responder::new(
            directory,
            GeoCell::default(),
            SharedTls::default(),
            Arc::default(),
            RandomState::new(),
            now,
        )
    }

    #[test]
    fn the_client_subnet_decides_and_not_the_sender() {
        let query = query_bytes("Edge.Example", RecordType::A);
        let by_sender = respond(&query, US_CLIENT);
        assert_eq!(addresses(&by_sender), [ip("192.0.2.2")]);
        assert!(by_sender.metadata.authoritative && !by_sender.metadata.recursion_available);
        assert_eq!(
            (by_sender.answers[0].ttl, by_sender.queries[0].name.to_ascii()),
            (20, "Edge.Example.".to_owned())
        );

        let by_subnet = respond(&with_edns(&query, EU_SUBNET), US_CLIENT);
        assert_eq!(addresses(&by_subnet), [ip("192.0.2.1")]);
        let subnet = by_subnet.edns.unwrap().option(EdnsCode::Subnet).cloned();
        let Some(EdnsOption::Subnet(subnet)) = subnet else {
            panic!("{subnet:?}")
        };
        assert_eq!(
            (subnet.addr(), subnet.source_prefix(), subnet.scope_prefix()),
            (ip("203.0.113.0"), 24, 24)
        );
        for (private, prefix) in [
            (&[0, 1, 24, 0, 10, 7, 0][..], 8),
            (&[0, 1, 20, 0, 172, 20, 16], 12),
            (&[0, 2, 16, 0, 0xfd, 7], 7),
        ] {
            let by_resolver = respond(&with_edns(&query, private), US_CLIENT);
            assert_eq!(
                addresses(&by_resolver),
                [ip("192.0.2.2")],
                "{private:?} does not tell where the client is"
            );
            let subnet = by_resolver.edns.unwrap().option(EdnsCode::Subnet).cloned();
            let Some(EdnsOption::Subnet(subnet)) = subnet else {
                panic!("{subnet:?}")
            };
            assert_eq!(subnet.scope_prefix(), prefix, "{private:?}");
        }
        let unlocated = respond(&with_edns(&query, &[0, 1, 0, 0]), US_CLIENT);
        assert_eq!(
            addresses(&unlocated),
            [ip("192.0.2.2")],
            "the client does not want to be located"
        );
    }

    #[test]
    fn a_listed_name_exists_for_every_record_type() {
        for record_type in [
            RecordType::CAA,
            RecordType::NS,
            RecordType::MX,
            RecordType::TXT,
            RecordType::HTTPS,
        ] {
            let response = ask("edge.example", record_type);
            assert_eq!(
                (response.metadata.response_code, response.answers.len()),
                (ResponseCode::NoError, 0)
            );
            assert!(matches!(response.authorities[0].data, RData::SOA(_)), "{record_type}");
        }
        let ipv6 = query_bytes("edge.example", RecordType::AAAA);
        assert_eq!(
            addresses(&respond(&with_edns(&ipv6, EU_SUBNET), US_CLIENT)),
            [ip("2001:db8::1")]
        );
        let without = respond(&with_edns(&ipv6, &[0, 1, 24, 0, 198, 51, 100]), US_CLIENT);
        assert_eq!(
            (without.metadata.response_code, without.answers.len()),
            (ResponseCode::NoError, 0)
        );
        assert!(matches!(without.authorities[0].data, RData::SOA(_)));
        let subnet = without.edns.unwrap().option(EdnsCode::Subnet).cloned();
        let Some(EdnsOption::Subnet(subnet)) = subnet else {
            panic!("{subnet:?}")
        };
        assert_eq!(
            subnet.scope_prefix(),
            0,
            "resolvers remember for all clients that there is no address"
        );
        let soa = ask("edge.example", RecordType::SOA);
        assert_eq!(
            (soa.answers.len(), soa.answers[0].name.to_ascii()),
            (1, "edge.example.".to_owned())
        );
    }

    #[test]
    fn a_query_for_any_record_gets_the_addresses_that_exist() {
        let query = query_bytes("edge.example", RecordType::ANY);
        assert_eq!(
            addresses(&respond(&with_edns(&query, EU_SUBNET), US_CLIENT)),
            [ip("192.0.2.1")]
        );
        let (peers, now) = (vec![peer("nyc", "us", "2001:db8::2")], sys::now());
        let names = vec![listed("edge.example", None)];
        let directory = Directory::new(&settings(names), view(&[], regions(), Vec::new(), |_| ()), peers, now);
        let responder = responder_without_regions(directory, now);
        let response = respond_at(&responder, &query, US_CLIENT, now).unwrap();
        assert_eq!(addresses(&response), [ip("2001:db8::2")], "there is no IPv4 address");
    }

    #[test]
    fn nothing_is_said_about_other_names() {
        for (name, code) in [
            ("other.example", ResponseCode::Refused),
            ("example", ResponseCode::Refused),
            ("www.edge.example", ResponseCode::NXDomain),
        ] {
            let response = ask(name, RecordType::A);
            assert_eq!(
                (response.metadata.response_code, response.answers.len()),
                (code, 0),
                "{name}"
            );
        }
        let transfer = ask("edge.example", RecordType::AXFR);
        assert_eq!(
            (transfer.metadata.response_code, transfer.answers.len()),
            (ResponseCode::Refused, 0)
        );
        let mut chaos = query_bytes("version.bind", RecordType::TXT);
        *chaos.last_mut().unwrap() = 3;
        assert_eq!(respond(&chaos, US_CLIENT).metadata.response_code, ResponseCode::Refused);
    }

    #[test]
    fn an_unknown_edns_version_is_rejected() {
        let mut query = [&query_bytes("edge.example", RecordType::A)[..], EDNS].concat();
        (query[11], query[30 + 6]) = (1, 1);
        // BADVERS and BADSIG have the same number.
        assert_eq!(
            u16::from(respond(&query, US_CLIENT).metadata.response_code),
            u16::from(ResponseCode::BADVERS)
        );
    }

    #[test]
    fn a_response_over_udp_is_at_most_three_times_as_long_as_its_query() {
        let peers: Vec<_> = (1..=8)
            .map(|host| peer(&format!("p{host}"), "us", &format!("2001:db8::{host}")))
            .collect();
        let name = NameSettings {
            count: 8.try_into().unwrap(),
            ..listed("edge.example", None)
        };
        let now = sys::now();
        let directory = Directory::new(
            &settings(vec![name]),
            view(&[], regions(), Vec::new(), |_| ()),
            peers,
            now,
        );
        let responder = responder_without_regions(directory, now);
        let plain = query_bytes("edge.example", RecordType::AAAA);
        for (query, transport, count) in [
            (plain.clone(), DnsTransport::Udp, 2),
            (with_edns(&plain, EU_SUBNET), DnsTransport::Udp, 3),
            (plain, DnsTransport::Tcp, 8),
        ] {
            let message = ReceivedQuery {
                bytes: &query,
                from: ip(US_CLIENT),
                transport,
            };
            let mut out = Vec::new();
            assert!(responder.respond(message, now, &mut Rng::from_seed(1), &mut out));
            assert_eq!(addresses(&Message::from_vec(&out).unwrap()).len(), count);
            assert!(
                transport == DnsTransport::Tcp || out.len() <= 3 * query.len(),
                "{} bytes",
                out.len()
            );
        }
        assert_eq!(requested_family(ANY), Some(AddressFamily::V4));
    }

    #[test]
    fn a_response_without_addresses_is_at_most_three_times_as_long_as_its_query() {
        let responder = responder(listed("e.example", None));
        for name in ["e.example", "E.eXaMPLE", "a.E.eXaMPLE"] {
            let query = query_bytes(name, RecordType::CAA);
            let message = ReceivedQuery {
                bytes: &query,
                from: ip(US_CLIENT),
                transport: DnsTransport::Udp,
            };
            let mut out = Vec::new();
            assert!(responder.respond(message, sys::now(), &mut Rng::from_seed(1), &mut out));
            let authority = &Message::from_vec(&out).unwrap().authorities[0].name;
            assert_eq!(authority.to_ascii().to_lowercase(), "e.example.");
            assert!(out.len() <= 3 * query.len(), "{} bytes for {name}", out.len());
        }
    }

    #[test]
    fn every_second_response_over_the_rate_limit_is_truncated() {
        let responder = responder(listed("edge.example", None));
        let (query, start) = (query_bytes("edge.example", RecordType::A), sys::now());
        let mut rest = Vec::new();
        for number in 0..1_010 {
            // All clients of a network have one limit.
            let from = format!("203.0.113.{}", number % 200);
            match respond_at(&responder, &query, &from, start) {
                Some(response) if !response.metadata.truncation => assert!(number < 1_000),
                other => rest.push(other.is_some()),
            }
        }
        assert_eq!(rest, [true, false, true, false, true, false, true, false, true, false]);
        assert_eq!(responder.counters.rate_limited_queries(), 10);
        assert!(respond_at(&responder, &query, US_CLIENT, start).is_some_and(|other| !other.metadata.truncation));
        let later = respond_at(&responder, &query, "203.0.113.1", start + Duration::from_secs(1));
        assert!(later.is_some_and(|response| !response.metadata.truncation));
    }

    #[test]
    fn a_long_name_fits_into_a_response() {
        let label = "a".repeat(60);
        for name in [
            format!("{label}.{label}.{label}.Edge.example"),
            format!("{}Edge.example", "a.".repeat(120)),
        ] {
            let response = ask(&name, RecordType::A);
            assert_eq!(response.metadata.response_code, ResponseCode::NXDomain);
            assert_eq!(response.queries[0].name, Name::from_ascii(format!("{name}.")).unwrap());
            let authority = &response.authorities[0];
            let RData::SOA(soa) = &authority.data else {
                panic!("{authority:?}")
            };
            let names = [&authority.name, &soa.mname, &soa.rname].map(Name::to_ascii);
            assert_eq!(names, ["Edge.example.", "Edge.example.", "hostmaster.Edge.example."]);
        }
    }
}
