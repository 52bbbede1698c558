//! Sends the keep-alives of a link, and notices its silence.

use std::pin::pin;
use std::task::{Context, Waker};

use evenkeel_core::sys;
use quinn::Connection;
use tokio::time::sleep_until;

use super::super::machine::ConnectionToken;
use super::super::silence::SilenceTimer;
use super::super::timing::slow_line_allowance;
use super::state::QuicState;

/// Sends keep-alives while nothing else arrives. Returns when nothing has arrived for the idle timeout.
pub(super) async fn keep_alive_until_silent(shared: &QuicState, token: ConnectionToken, connection: &Connection) {
    let tick = shared.timing.keep_alive / 3;
    // A packet is noticed up to a tick late. The side that has dialed is a tick earlier, so that only one side sends.
    let lead = if connection.side().is_client() {
        tick * 3 / 2
    } else {
        tick / 2
    };

    let mut timer = SilenceTimer::new(shared.timing, sys::now());
    let mut frames_before = 0;
    loop {
        let stats = connection.stats();
        let timing = shared.lock().machine.timing_of(token, shared.timing);
        let now = sys::now();
        timer.set_timeouts(
            timing.idle + slow_line_allowance(stats.path.rtt),
            timing.keep_alive,
            now,
        );

        // Datagrams are counted before they are decrypted, and frames afterwards.
        let frames = stats.frame_rx.acks + stats.frame_rx.stream;
        if frames != frames_before {
            frames_before = frames;
            shared.lock().machine.record_heard(token, now);
        }

        let Some(latest) = timer.look(stats.udp_rx.datagrams, now) else {
            return;
        };
        if timer.take_keep_alive(timing.keep_alive.saturating_sub(lead), now) {
            send_empty_stream(connection);
        }

        // All links look at the same moment, so that the thread wakes once.
        sleep_until(latest.min(sys::next_tick(now, tick)).into()).await;
    }
}

/// Makes the other side send an acknowledgment. If no stream is free, other messages are on their way and do that.
fn send_empty_stream(connection: &Connection) {
    let opened = pin!(connection.open_uni()).poll(&mut Context::from_waker(Waker::noop()));
    // Dropping a stream finishes it.
    drop(opened);
}
