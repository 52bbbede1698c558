use std::future::poll_fn;
use std::task::Waker;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;
use crate::http::compress::{CodecLimiter, CompressionAlgorithm};
use crate::http::message::Length;

impl Framed for DuplexStream {}

/// Pumps `input`, which arrives over a connection that holds `width` bytes at a time, and returns what comes out.
async fn pump(mut pump: Pump, input: Vec<u8>, width: usize) -> (Result<(), PumpError>, Vec<u8>) {
    let (mut writer, source) = duplex(width);
    let (mut sink, mut reader) = duplex(width);
    let write = async move {
        // This fails if the pump rejects the body before its end.
        let _ = writer.write_all(&input).await;
    };
    let mut out = Vec::new();
    let read = async { reader.read_to_end(&mut out).await.unwrap() };
    let work = async {
        let pool = BufferPool::default();
        let mut from = BufferedStream::new(source);
        let result = poll_fn(|cx| pump.poll(cx, &mut from, &mut sink, &pool, 0)).await;
        drop((from, sink));
        result
    };
    let ((), result, _) = tokio::join!(write, work, read);
    (result, out)
}

fn chunked(data: &[u8], size: usize) -> Vec<u8> {
    let mut input = Vec::new();
    for chunk in data.chunks(size) {
        input.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
        input.extend_from_slice(chunk);
        input.extend_from_slice(b"\r\n");
    }
    input.extend_from_slice(b"0\r\nX-Sum: 1\r\n\r\n");
    input
}

fn data() -> Vec<u8> {
    (0..200_000_u32)
        .map(|i| i.wrapping_mul(2_654_435_761).to_le_bytes()[3])
        .collect()
}

#[tokio::test]
async fn a_body_is_copied_unchanged_at_any_chunk_and_buffer_size() {
    for (size, width) in [(1, 4_096), (1_000, 7), (3_000, 64), (70_000, 1_000), (200_000, 1 << 20)] {
        let plain = Pump::new(Decoder::new(Length::Chunked), Encoder::Plain);
        let (result, out) = pump(plain, chunked(&data(), size), width).await;
        result.unwrap();
        assert!(out == data(), "chunks of {size} through {width}");

        let rechunking = Pump::new(Decoder::new(Length::Chunked), Encoder::Chunked);
        let (_, out) = pump(rechunking, chunked(&data(), size), width).await;
        let (result, out) = pump(Pump::new(Decoder::new(Length::Chunked), Encoder::Plain), out, width).await;
        result.unwrap();
        assert!(out == data(), "chunks of {size} through {width}, twice");
    }
}

#[tokio::test]
async fn truncated_and_malformed_bodies_are_errors() {
    let truncated = Pump::new(Decoder::new(Length::Counted(10)), Encoder::Plain);
    assert!(matches!(
        pump(truncated, b"short".to_vec(), 64).await.0,
        Err(PumpError::Body(ProtocolError::Incomplete))
    ));
    let malformed = Pump::new(Decoder::new(Length::Chunked), Encoder::Plain);
    assert!(matches!(
        pump(malformed, b"5\r\nhello!".to_vec(), 64).await.0,
        Err(PumpError::Body(ProtocolError::Chunk))
    ));
}

/// Aborts a copy after `first` bytes, resumes it at another node, and returns the data that this node gets.
fn pump_in_two_attempts(input: &[u8], first: usize) -> Vec<u8> {
    const KEPT_BYTES_MAX: usize = 1 << 20;
    let pool = BufferPool::default();
    let mut cx = Context::from_waker(Waker::noop());
    let (mut writer, source) = duplex(1 << 20);
    let mut from = BufferedStream::new(source);
    let mut first_pump = Pump::new(Decoder::new(Length::Chunked), Encoder::Chunked);
    first_pump.start_replay_copy(0);
    let (mut sink, _reader) = duplex(16);
    assert!(Pin::new(&mut writer).poll_write(&mut cx, &input[..first]).is_ready());
    if let Poll::Ready(result) = first_pump.poll(&mut cx, &mut from, &mut sink, &pool, KEPT_BYTES_MAX) {
        result.unwrap();
    }
    let replay_copy = first_pump.take_replay_copy().unwrap();
    let decoder = first_pump.stop(&mut from);

    assert!(Pin::new(&mut writer).poll_write(&mut cx, &input[first..]).is_ready());
    let mut second_pump = Pump::new(decoder, Encoder::Plain);
    let mut out = Vec::new();
    second_pump.continue_body(replay_copy, true);
    assert!(
        !second_pump.has_read_nothing(),
        "a resumed body must not count as unread"
    );
    let (mut sink, mut reader) = duplex(1 << 20);
    assert!(
        second_pump
            .poll(&mut cx, &mut from, &mut sink, &pool, KEPT_BYTES_MAX)
            .is_ready()
    );
    let mut buf = vec![0; 1 << 20];
    let mut read = tokio::io::ReadBuf::new(&mut buf);
    let _ = Pin::new(&mut reader).poll_read(&mut cx, &mut read);
    out.extend_from_slice(read.filled());
    // The next request must follow the body, even if it has not been read yet.
    let _ = from.poll_fill(&mut cx, &pool);
    assert_eq!(from.input.filled(), b"NEXT", "after {first} bytes");
    out
}

#[test]
fn a_chunked_body_resumes_at_another_node() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let _guard = runtime.enter();
    for (body, data) in [
        (
            &b"5\r\nhello\r\n6;x=y\r\n world\r\n0\r\n\r\nNEXT"[..],
            &b"hello world"[..],
        ),
        (b"0\r\n\r\nNEXT", b""),
    ] {
        for first in 1..body.len() {
            assert_eq!(
                pump_in_two_attempts(body, first),
                data,
                "{first} bytes at the first node"
            );
        }
    }
}

#[test]
fn an_aborted_body_is_removed_before_the_next_request() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let _guard = runtime.enter();
    let pool = BufferPool::default();
    let (mut writer, source): (DuplexStream, DuplexStream) = duplex(1 << 20);
    let (mut sink, _reader) = duplex(16);
    let mut from = BufferedStream::new(source);
    let mut cx = Context::from_waker(Waker::noop());
    let input = [vec![b'x'; 5_000], b"GET /next".to_vec()].concat();
    assert!(Pin::new(&mut writer).poll_write(&mut cx, &input).is_ready());

    let mut pump = Pump::new(Decoder::new(Length::Counted(5_000)), Encoder::Plain);
    pump.start_replay_copy(0);
    assert!(
        pump.poll(&mut cx, &mut from, &mut sink, &pool, 1 << 20).is_pending(),
        "the sink takes 16 bytes"
    );
    let left = pump.stop(&mut from);
    assert!(pump.has_replay_copy(), "the whole body has arrived");
    assert_eq!((left.remaining(), from.input.filled()), (Some(0), &b"GET /next"[..]));
}

#[test]
fn an_incomplete_aborted_body_is_not_kept() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let _guard = runtime.enter();
    let pool = BufferPool::default();
    let mut cx = Context::from_waker(Waker::noop());
    for (length, input) in [
        (Length::Counted(10), &b"short"[..]),
        (Length::Chunked, b"5\r\nshort\r\n"),
    ] {
        let (mut writer, source) = duplex(64);
        let (mut sink, _reader) = duplex(64);
        let mut from = BufferedStream::new(source);
        assert!(Pin::new(&mut writer).poll_write(&mut cx, input).is_ready());
        let mut pump = Pump::new(Decoder::new(length), Encoder::Plain);
        pump.start_replay_copy(0);
        assert!(pump.poll(&mut cx, &mut from, &mut sink, &pool, 64).is_pending());
        assert!(pump.has_replay_copy());
        pump.stop(&mut from);
        assert!(!pump.has_replay_copy());
    }
}

#[tokio::test]
async fn a_pump_that_never_has_to_wait_lets_other_tasks_run() {
    let pool = BufferPool::default();
    for turn in [TURN_BYTES, COMPRESSED_TURN_BYTES] {
        let (mut writer, source) = duplex(4 << 20);
        writer.write_all(&vec![b'x'; 3 << 20]).await.unwrap();
        let (mut from, mut pump) = (
            BufferedStream::new(source),
            Pump::new(Decoder::Counted(3 << 20), Encoder::Plain),
        );
        if turn == COMPRESSED_TURN_BYTES {
            let place = CodecLimiter::default().try_acquire(1).unwrap();
            pump.enable_compression(Codec::new(CompressionAlgorithm::Gzip, 1, place));
        }
        let mut turns = Vec::new();
        let mut take_turn = |cx: &mut Context<'_>| {
            let polled = pump.poll(cx, &mut from, &mut tokio::io::sink(), &pool, 0);
            turns.push(pump.bytes_moved());
            polled
        };
        poll_fn(&mut take_turn).await.unwrap();
        assert!(
            (turn..2 * turn).contains(&turns[0]) && turns.last() == Some(&(3 << 20)),
            "{turns:?}"
        );
    }
}
