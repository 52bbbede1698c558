//! Name servers on loopback.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

/// Starts a name server that has `addresses`, as they are at that moment, for every name. It runs as long as the
/// runtime.
pub async fn start_name_server(addresses: Arc<Mutex<Vec<IpAddr>>>, ttl_s: u32) -> SocketAddr {
    start(ttl_s, move |_| {
        let addresses = addresses.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Some(addresses.into_iter().map(RData::from).collect())
    })
    .await
}

/// Starts a name server at this loopback address, which has `addresses` for every name. It runs as long as the runtime.
pub async fn start_name_server_at(ip: Ipv4Addr, addresses: Vec<IpAddr>, ttl_s: u32) -> SocketAddr {
    start_at(ip, ttl_s, move |_| {
        Some(addresses.iter().copied().map(RData::from).collect())
    })
    .await
}

/// Starts a name server that has these IPv6 addresses for every name, and returns an error to queries for IPv4
/// addresses. It runs as long as the runtime.
pub async fn start_ipv6_name_server(addresses: Vec<IpAddr>) -> SocketAddr {
    start(60, move |question| {
        let is_failing = question.query_type() == RecordType::A;
        (!is_failing).then(|| addresses.iter().copied().map(RData::from).collect())
    })
    .await
}

/// Starts a name server with these SRV records (priority, weight, port and host) for every name that begins with `_`,
/// and with these hosts and their addresses. It runs as long as the runtime.
pub async fn start_service_name_server(services: &[(u16, u16, u16, &str)], hosts: &[(&str, &str)]) -> SocketAddr {
    let service = |(priority, weight, port, host): &(u16, u16, u16, &str)| {
        RData::SRV(SRV::new(
            *priority,
            *weight,
            *port,
            format!("{host}.").parse().expect("a valid name"),
        ))
    };
    let services: Vec<RData> = services.iter().map(service).collect();
    let hosts: Vec<(String, IpAddr)> = hosts
        .iter()
        .map(|(host, ip)| (format!("{host}."), ip.parse().expect("an IP address")))
        .collect();
    start(60, move |question| {
        let name = question.name().to_utf8();
        match question.query_type() {
            RecordType::SRV if name.starts_with('_') => Some(services.clone()),
            _ => Some(
                hosts
                    .iter()
                    .filter(|(host, _)| *host == name)
                    .map(|(_, ip)| RData::from(*ip))
                    .collect(),
            ),
        }
    })
    .await
}

/// Starts a name server that has `addresses` for every name, and whose responses are too long for UDP. It runs as long
/// as the runtime.
pub async fn start_tcp_name_server(addresses: Vec<IpAddr>) -> SocketAddr {
    let tcp = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = tcp.local_addr().expect("a bound socket has an address");
    let udp = UdpSocket::bind(address).await.expect("the port is free for UDP too");
    tokio::spawn(async move {
        let mut bytes = [0; 4096];
        while let Ok((length, from)) = udp.recv_from(&mut bytes).await {
            let mut response = Message::from_bytes(&bytes[..length])
                .expect("a valid query")
                .into_response();
            response.metadata.truncation = true;
            let response = response.to_bytes().expect("a response can be encoded");
            udp.send_to(&response, from).await.expect("the resolver still listens");
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = tcp.accept().await {
            let addresses = addresses.clone();
            tokio::spawn(async move {
                while let Ok(length) = stream.read_u16().await {
                    let mut query = vec![0; length.into()];
                    stream.read_exact(&mut query).await.expect("a complete query");
                    let records = |_: &Query| Some(addresses.iter().copied().map(RData::from).collect());
                    let response = respond(&query, 60, records);
                    let length = u16::try_from(response.len()).expect("a response has at most 64 KiB");
                    let framed = [&length.to_be_bytes()[..], &response].concat();
                    stream.write_all(&framed).await.expect("the resolver still reads");
                }
            });
        }
    });
    address
}

/// Starts a name server whose responses have those records of `find` that the query asks for; `None` is an error.
async fn start(ttl_s: u32, find: impl Fn(&Query) -> Option<Vec<RData>> + Send + 'static) -> SocketAddr {
    start_at(Ipv4Addr::LOCALHOST, ttl_s, find).await
}

/// Starts a name server like [`start`], at this loopback address.
async fn start_at(
    ip: Ipv4Addr,
    ttl_s: u32,
    find: impl Fn(&Query) -> Option<Vec<RData>> + Send + 'static,
) -> SocketAddr {
    let socket = UdpSocket::bind((ip, 0)).await.expect("a free port");
    let address = socket.local_addr().expect("a bound socket has an address");
    tokio::spawn(async move {
        let mut bytes = [0; 4096];
        while let Ok((length, from)) = socket.recv_from(&mut bytes).await {
            let response = respond(&bytes[..length], ttl_s, &find);
            socket
                .send_to(&response, from)
                .await
                .expect("the resolver still listens");
        }
    });
    address
}

/// Returns the response to a query, with those records of `find` that it asks for; `None` is an error.
fn respond(query: &[u8], ttl_s: u32, find: impl Fn(&Query) -> Option<Vec<RData>>) -> Vec<u8> {
    let query = Message::from_bytes(query).expect("a resolver sends valid queries");
    let question = query.queries[0].clone();
    let mut response = query.into_response();
    let found = find(&question);
    if found.is_none() {
        response.metadata.response_code = ResponseCode::ServFail;
    }
    let records = found
        .into_iter()
        .flatten()
        .filter(|data| data.record_type() == question.query_type())
        .map(|data| Record::from_rdata(question.name().clone(), ttl_s, data));
    response.add_answers(records);
    response.to_bytes().expect("a response can be encoded")
}
