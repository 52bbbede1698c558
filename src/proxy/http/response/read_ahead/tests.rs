use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::bounds::{CLIENT_BUFFERS_BYTES_MAX, PEER_BUFFERS_BYTES_MAX, RESPONSE_BUFFER_BYTES_MAX};
use evenkeel_core::sys::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::timeout;

use super::buffer::{MEMORY_PIECES_MAX, PIECE_BYTES, ResponseBuffer};
use crate::http::buffer_disk::{BufferDisk, BufferSpace, STEP_BYTES};

fn address(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn new_buffer(folder: &Path) -> ResponseBuffer {
    let space = Arc::new(BufferSpace::new(folder));
    let reservation = space.reserve(address("192.0.2.1"), 0).unwrap();
    ResponseBuffer::new(reservation, &BufferDisk::new(&space))
}

#[test]
fn a_response_a_client_and_the_peer_have_limits() {
    let space = Arc::new(BufferSpace::new(Path::new("")));
    assert!(
        space
            .reserve(address("192.0.2.1"), RESPONSE_BUFFER_BYTES_MAX + 1)
            .is_none()
    );

    let of_one_network = (1..).map_while(|host| space.reserve(address(&format!("2001:db8::{host:x}")), 0));
    let mut reservations: Vec<_> = of_one_network.collect();
    assert_eq!(reservations.len() as u64, CLIENT_BUFFERS_BYTES_MAX / STEP_BYTES);

    let of_others = (1..=255).filter_map(|host| space.reserve(address(&format!("192.0.2.{host}")), 16 * STEP_BYTES));
    let others: Vec<_> = of_others.collect();
    let reserved = others.len() as u64 * 16 * STEP_BYTES + CLIENT_BUFFERS_BYTES_MAX;
    assert_eq!(reserved, PEER_BUFFERS_BYTES_MAX);

    assert!(space.reserve(address("198.51.100.1"), 0).is_none());
    reservations.pop();
    assert!(space.reserve(address("198.51.100.1"), 0).is_some());
}

#[tokio::test]
async fn the_client_gets_all_bytes_in_order_whatever_its_pace_and_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("missing");
    let body: Vec<u8> = (0..1_500_000_u32).map(|position| (position % 251) as u8).collect();

    for (seed, path) in (0..12).zip([folder.path(), &missing].into_iter().cycle()) {
        let mut rng = Rng::from_seed(seed);
        let mut buffer = new_buffer(path);
        let (mut client, mut reader) = duplex(1 + rng.below(100_000));

        let write_length = 1_000 + rng.below(200_000);
        let writing = async {
            let mut writer = buffer.before(&mut client);
            for part in body.chunks(write_length) {
                writer.write_all(part).await.unwrap();
            }
            writer.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        let reading = async {
            let mut part = vec![0; 100_000];
            while let count @ 1.. = reader.read(&mut part[..=rng.below(99_999)]).await.unwrap() {
                received.extend_from_slice(&part[..count]);
                if rng.below(8) == 0 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
        };
        tokio::join!(writing, reading);

        assert!(received == body, "seed {seed}");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_disk_a_buffer_holds_only_its_memory() {
    let folder = tempfile::tempdir().unwrap();
    let mut buffer = new_buffer(&folder.path().join("missing"));
    let (mut client, _reader) = duplex(1);

    let body = vec![0; 1_000_000];
    let written = timeout(Duration::from_secs(1), buffer.before(&mut client).write_all(&body)).await;

    assert!(written.is_err());
    assert_eq!(buffer.len(), ((MEMORY_PIECES_MAX + 1) * PIECE_BYTES) as u64);
}
