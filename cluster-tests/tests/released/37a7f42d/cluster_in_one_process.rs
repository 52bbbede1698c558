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

use evenkeel::{Peer, Preset};
use tokio_stream::{StreamExt, StreamMap};

const PEER_IDS: [&str; 3] = ["peer-1", "peer-2", "peer-3"];

/// Settings of all three peers, beside those of the builder.
const SETTINGS: &str = r#"cluster.electors = ["peer-1", "peer-2", "peer-3"]"#;

/// Maximum time that an election may take on a busy machine.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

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
    println!("Leader: {}", peers[leader].id());
    peers.swap_remove(leader).stop().await;
    println!("It was stopped.");
    let leader = wait_for_leader(&peers).await?;
    println!("Leader: {}", peers[leader].id());

    for peer in peers {
        peer.stop().await;
    }
    Ok(())
}

/// Starts a peer that joins those in `running`. Its data is in a subfolder of `folder`.
async fn start_peer(id: &str, folder: &Path, running: &[Peer]) -> Result<Peer, Box<dyn Error>> {
    let builder = Peer::builder(id)
        .listen("127.0.0.1:0")
        .preset(Preset::Local)
        .seeds(running.iter().filter_map(Peer::address));
    Ok(builder.data_dir(folder.join(id)).settings(SETTINGS).start().await?)
}

/// Waits until all peers know the same leader, which is one of them, and returns its index.
async fn wait_for_leader(peers: &[Peer]) -> Result<usize, String> {
    let mut changes = StreamMap::new();
    for peer in peers {
        changes.insert(peer.id(), peer.cluster_changes());
    }

    let mut leaders = changes.filter_map(|_| find_agreed_leader(peers));
    match tokio::time::timeout(ELECTION_TIMEOUT, leaders.next()).await {
        Ok(Some(leader)) => Ok(leader),
        _ => Err(format!(
            "The peers did not agree on a leader within {ELECTION_TIMEOUT:?}"
        )),
    }
}

/// Returns the index of the peer that all peers know as their leader.
fn find_agreed_leader(peers: &[Peer]) -> Option<usize> {
    let leaders: Vec<_> = peers.iter().map(|peer| peer.cluster().leader).collect();
    peers
        .iter()
        .position(|peer| leaders.iter().all(|leader| leader.as_ref() == Some(peer.id())))
}
