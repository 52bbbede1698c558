//! Trunks on lines that stall or are slow, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::peer_trunk::PeerTrunk;
use evenkeel_core::sys;
use tokio::time::{sleep, timeout};

use super::super::handshake::transport_config;
use super::super::trunk::{Trunk, TrunkLossError};
use super::distance::{connect, download, request};
use super::line::{Line, LineShape};
use super::{LIMIT, end};

const SECOND: Duration = Duration::from_secs(1);
const HOME: LineShape = LineShape::new(20, 30, 200);

#[tokio::test(start_paused = true)]
async fn an_idle_trunk_is_cheap_and_never_silent() {
    for round_trip_ms in [2, 30, 480, 2_000] {
        let trunk = connect(&Line::new(LineShape::new(20, round_trip_ms, 200)), transport_config).await;
        let bytes_with_headers = || {
            let stats = trunk.connection.stats();
            stats.udp_tx.bytes + stats.udp_rx.bytes + 28 * (stats.udp_tx.datagrams + stats.udp_rx.datagrams)
        };

        let before = bytes_with_headers();
        sleep(100 * SECOND).await;
        let rate = (bytes_with_headers() - before) / 100;
        assert!(rate < 300, "{rate} B/s at {round_trip_ms} ms");
        assert_eq!(trunk.total_silence(), Duration::ZERO, "{round_trip_ms} ms");
        assert!(trunk.takes_requests());
    }
}

#[tokio::test(start_paused = true)]
async fn a_trunk_is_avoided_early_and_returns_with_its_line_also_if_one_direction_stalls() {
    let line = Line::new(HOME);
    let trunk = connect(&line, transport_config).await;
    for sides in [0..2, 0..1, 1..2] {
        let returns_at = sys::now() + 45 * SECOND;
        line.state().held_until[sides].fill(returns_at);
        timeout(3 * SECOND / 2, Arc::clone(&trunk).wait_for_silence())
            .await
            .unwrap();

        sleep(returns_at - sys::now() - SECOND).await;
        assert!(trunk.status().silence.unwrap() > 43 * SECOND);
        sleep(3 * SECOND).await;
        assert!(trunk.takes_requests());
        assert!(download(&trunk, 100).await < SECOND);

        // The held packets have raised the measured round trip.
        sleep(60 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_trunk_ends_after_a_minute_and_sooner_if_its_process_stops() {
    for (is_stopping, streams, seconds) in [(false, 1, 60), (true, 1, 10), (true, 0, 1)] {
        let line = Line::new(HOME);
        let trunk = connect(&line, transport_config).await;
        let mut open = Vec::new();
        for _ in 0..streams {
            open.push(request(&trunk, 1).await);
        }
        if is_stopping {
            trunk.set_stopping();
        }

        line.state().shape.loss = 1.0;
        trunk.connection.closed().await;
        let silence = trunk.silence().unwrap();
        assert_eq!(silence.as_secs(), seconds);
        assert_eq!(*trunk.loss.get().unwrap() == TrunkLossError::Stopping, is_stopping);
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_is_gone_only_if_it_was_not_heard_beside_its_successor() {
    let line = Line::new(HOME);
    let old = connect(&line, transport_config).await;
    let new_trunk = |incarnation| {
        Trunk::new(
            old.connection.clone(),
            end("ap", incarnation),
            true,
            Arc::clone(&old.window_budget),
        )
    };

    let after_restart = new_trunk(2);
    sleep(5 * SECOND).await;
    line.state().shape.loss = 1.0;
    timeout(LIMIT, Arc::clone(&old).wait_for_silence()).await.unwrap();
    let after_crash = new_trunk(2);
    let to_same_process = new_trunk(1);
    assert!(!old.is_outlived_by(&after_crash, sys::now()));

    sleep(3 * SECOND).await;
    assert!(old.is_outlived_by(&after_crash, sys::now()));
    assert!(!old.is_outlived_by(&after_restart, sys::now()));
    assert!(!old.is_outlived_by(&to_same_process, sys::now()));
}
