//! Sends small requests on a schedule, and measures their latency.
//!
//! The latency runs from the time at which a request was due, so a proxy that stalls is charged for all requests that
//! had to wait. wrk and h2load send nothing meanwhile, and would count only one slow request for each client.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::wait::{WAIT_TIMEOUT, pause_until};
use evenkeel::sys;

use crate::contender::Contender;
use crate::measure::Counted;
use crate::{LOAD_CORE, machine};

/// Number of clients, each with a kept connection and a thread.
const CLIENTS: u32 = 16;
/// Time for the clients to start and connect.
const PREPARATION: Duration = Duration::from_millis(20);

/// Sends `rate` requests per second to a proxy for `time`.
pub(crate) fn send_on_schedule(contender: &Contender, rate: f64, time: Duration) -> Counted {
    let (gap, began, address) = (
        Duration::from_secs_f64(1.0 / rate),
        sys::now() + PREPARATION,
        contender.address,
    );
    let before = contender.cpu_times();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| {
            let offsets = (client..).step_by(CLIENTS as usize).map(move |number| gap * number);
            let schedule = offsets
                .take_while(move |offset| *offset < time)
                .map(move |offset| began + offset);
            thread::spawn(move || run_client(address, schedule))
        })
        .collect();
    let mut latencies: Vec<Duration> = clients
        .into_iter()
        .flat_map(|client| client.join().expect("every request gets its response"))
        .collect();
    let cpu = contender.cpu_times().since(&before);
    latencies.sort();
    let latency_p99 = latencies.get(latencies.len() * 99 / 100).copied();
    Counted {
        succeeded: latencies.len() as u64,
        failed: 0,
        time,
        cpu,
        latency_p99,
    }
}

fn run_client(address: SocketAddr, schedule: impl Iterator<Item = Instant>) -> Vec<Duration> {
    machine::bind_thread(None, LOAD_CORE).expect("can bind the thread to the core of the load");
    let mut stream = TcpStream::connect(address).expect("the proxy accepts connections");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("can set a timeout");
    let mut response = [0; 2_048];
    let request = |due: Instant| {
        pause_until(due);
        stream
            .write_all(b"GET /small HTTP/1.1\r\nHost: test\r\n\r\n")
            .expect("the proxy reads the request");
        let mut length = 0;
        while !response[..length].ends_with(&[b'n'; 128]) {
            let count = stream.read(&mut response[length..]).expect("the proxy responds");
            assert!(count > 0, "the proxy has closed the connection");
            length += count;
        }
        sys::now() - due
    };
    schedule.map(request).collect()
}
