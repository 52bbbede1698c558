//! Decides when a starting peer accepts its first connection: once it knows the catalog and the certificates of the
//! cluster, and the state of every node. Otherwise its first requests could go to nodes that are down, or that were
//! drained while it was not running. Until then, clients wait in the backlogs of the listeners.

use std::pin::pin;
use std::time::Duration;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::state::State;
use evenkeel_control::certificates::CertificateHandle;
use evenkeel_core::model::{Preset, Verdict};
use evenkeel_core::view::{NodeView, PoolView, View};
use tokio::time::{sleep, timeout};

/// Longest time that a starting peer waits. A peer that cannot reach some nodes or the leader serves with what it
/// knows.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Value of [`WAIT_MAX`] if the other peers are far away, and send their state less often.
const WAIT_MAX_WAN: Duration = Duration::from_secs(3);
/// Further time for a peer that is fetching a newer catalog, or certificates.
const FETCH_MAX: Duration = Duration::from_secs(2);
/// Further time for a peer whose clients need trunks through other peers.
const TRUNKS_MAX: Duration = Duration::from_secs(4);
/// Interval at which a starting peer looks for the first health check results in the view. They arrive within a few
/// intervals.
const VIEW_PAUSE: Duration = Duration::from_millis(2);

/// Waits until a starting peer may accept connections: it has the current catalog, results of health checks, its
/// certificates, and its trunks to other peers. Each wait has a time limit, after which the peer goes on anyway.
///
/// `preset` is the distance between the peers; `None`: a cluster of one, which has the current catalog from its start.
pub(super) async fn wait_until_informed(
    context: &PeerContext,
    preset: Option<Preset>,
    certificates: &CertificateHandle,
) {
    let mut catalog_and_checks = pin!(wait_for_catalog_and_checks(context, preset));
    let limit = if preset == Some(Preset::Wan) {
        WAIT_MAX_WAN
    } else {
        WAIT_MAX
    };
    let is_timed_out = timeout(limit, catalog_and_checks.as_mut()).await.is_err();

    let state = context.state.load();
    if is_timed_out && needs_more_time_for_catalog(&state, preset, certificates) {
        let _ = timeout(FETCH_MAX, catalog_and_checks).await;
    }

    let _ = timeout(FETCH_MAX, certificates.prepare_listeners()).await;

    let trunks_opened = async {
        while needs_trunks(&context.view.load(), state.report.is_restarting) {
            sleep(VIEW_PAUSE).await;
        }
    };
    let _ = timeout(TRUNKS_MAX, trunks_opened).await;
}

/// Waits, without a time limit, until the view has the current catalog and the first results of health checks.
async fn wait_for_catalog_and_checks(context: &PeerContext, preset: Option<Preset>) {
    context.state.wait_for(|state| has_current_catalog(state, preset)).await;
    context.wait_until_view_has_catalog().await;
    context.state.wait_for(|state| state.is_checked).await;
    while !context.view.load().is_checked() {
        sleep(VIEW_PAUSE).await;
    }
}

/// Returns true if the catalog is still missing after the first time limit, and is worth a longer wait.
fn needs_more_time_for_catalog(state: &State, preset: Option<Preset>, certificates: &CertificateHandle) -> bool {
    // With a leader, the catalog can still arrive. A new peer without certificates could only reject handshakes, so it
    // waits even if there is no leader yet.
    let is_worth_waiting = state.leader().is_some() || certificates.lacks_certificates();
    is_worth_waiting && !has_current_catalog(state, preset)
}

fn has_current_catalog(state: &State, preset: Option<Preset>) -> bool {
    let is_cluster_of_one = preset.is_none();
    is_cluster_of_one || state.applied.is_current(&state.election)
}

/// Returns true if nodes behind other peers cannot be used yet, and are worth waiting for: their pool has no other
/// node, or the previous process still serves the clients.
fn needs_trunks(view: &View, is_restart: bool) -> bool {
    let is_ready = |node: &NodeView| node.is_usable() && !node.live.lacks_trunk();
    let is_missing = |node: &NodeView| {
        node.settings().is_carried
            && node.state.verdict != Verdict::Down
            && evenkeel_control::problems::is_enabled(node)
            && !is_ready(node)
            && (is_restart || view.members().iter().any(|peer| node.settings().is_reached_by(peer)))
    };

    let waits = |pool: &PoolView| is_restart || !pool.nodes.iter().any(|node| is_ready(node));
    view.pools()
        .any(|pool| pool.nodes.iter().any(|node| is_missing(node)) && waits(pool))
}
