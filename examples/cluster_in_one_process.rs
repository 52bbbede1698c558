//! Runs a cluster of three peers in one process, prints its leader, stops it, and prints the next leader.
//!
//! ```console
//! $ cargo run --example cluster_in_one_process
//! ```

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this program is for a terminal"
)]

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use evenkeel::Peer;
use evenkeel::model::PeerId;

const PEER_IDS: [&str; 3] = ["peer-1", "peer-2", "peer-3"];

/// Settings of all three peers, beside those of the builder.
const SETTINGS: &str = r#"cluster = { preset = "local", electors = ["peer-1", "peer-2", "peer-3"] }"#;

/// Maximum time that an election may take on a busy machine.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the peers are asked for their leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[tokio::main]
async fn main() -> ExitCode {
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<(), Box<dyn Error>> {
    // The folder is created before the peers, so that it is removed after them.
    let folder = tempfile::tempdir().map_err(|error| format!("Cannot create a temporary folder: {error}"))?;
    let mut peers: Vec<Peer> = Vec::new();
    for id in PEER_IDS {
        let peer = start_peer(id, folder.path(), &peers).await?;
        peers.push(peer);
    }

    let leader = wait_for_leader(&peers).await?;
    println!("Leader: {}", peers[leader].handles().id);
    peers.swap_remove(leader).stop().await;
    println!("It was stopped.");
    let leader = wait_for_leader(&peers).await?;
    println!("Leader: {}", peers[leader].handles().id);

    for peer in peers {
        peer.stop().await;
    }
    Ok(())
}

/// Starts a peer that joins those in `running`. Its data is in a subfolder of `folder`.
async fn start_peer(id: &str, folder: &Path, running: &[Peer]) -> Result<Peer, Box<dyn Error>> {
    let clusters = running.iter().filter_map(|peer| peer.handles().cluster.as_ref());
    let builder = Peer::builder(id)
        .listen("127.0.0.1:0")
        .seeds(clusters.map(|cluster| cluster.advertise));
    Ok(builder.data_dir(folder.join(id)).settings(SETTINGS).start().await?)
}

/// Waits until all peers know the same leader, which is one of them, and returns its index.
async fn wait_for_leader(peers: &[Peer]) -> Result<usize, String> {
    let agreed = async {
        loop {
            let is_leader = |id: &PeerId| peers.iter().all(|peer| known_leader(peer).as_ref() == Some(id));
            if let Some(leader) = peers.iter().position(|peer| is_leader(&peer.handles().id)) {
                return leader;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let timeout = ELECTION_TIMEOUT.as_secs();
    tokio::time::timeout(ELECTION_TIMEOUT, agreed)
        .await
        .map_err(|_| format!("The peers did not agree on a leader within {timeout} s"))
}

/// Returns the leader that a peer knows; `None` before the cluster has its first catalog.
fn known_leader(peer: &Peer) -> Option<PeerId> {
    let handles = peer.handles();
    let status = handles.election_status();
    status
        .leader(&handles.id)
        .filter(|_| status.committed.is_some())
        .cloned()
}
