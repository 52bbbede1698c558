//! The first screen of the demo: what runs, and what to try.

use super::cluster::DemoCluster;
use super::keys::KEYS;
use super::peer::DemoPeer;

/// Returns the first screen. `program` is the name of this program in the commands.
pub(super) fn welcome(cluster: &DemoCluster, program: &str, reads_keys: bool) -> String {
    let peers = &cluster.peers;
    let mut text = "Evenkeel demo: three regions in one process, with ten requests a second.\n\
        Each region has a peer (a load balancer), a node (a web app) and a spare server.\n\n"
        .to_owned();
    for (peer, region) in peers.iter().zip(&cluster.regions) {
        text += &format!(
            "{:<4}  {}  {}  traffic http://{}/  API http://{}/\n",
            region.name,
            peer.id(),
            region.node,
            traffic_address_text(peer),
            peer.api_address()
        );
    }

    if let Some(api) = peers.first().map(DemoPeer::api_address) {
        text += &format!("\nOpen http://{api}/ in a browser to see the dashboard.\n");
    }
    text += &commands_to_try(peers, program);
    text += if reads_keys {
        KEYS
    } else {
        "To stop the demo, press Ctrl-C or send SIGTERM."
    };
    text + "\n\n"
}

fn traffic_address_text(peer: &DemoPeer) -> String {
    peer.traffic_address()
        .map(|address| address.to_string())
        .unwrap_or_default()
}

/// Returns sample commands, which use the peers in turn.
fn commands_to_try(peers: &[DemoPeer], program: &str) -> String {
    let traffic = |index: usize| peers.get(index).map(traffic_address_text).unwrap_or_default();
    let api = |index: usize| match peers.get(index) {
        Some(peer) => format!(" --api {}", peer.api_address()),
        None => String::new(),
    };
    let [traffic_1, traffic_2] = [0, 1].map(traffic);
    let [api_1, api_2, api_3] = [0, 1, 2].map(api);

    format!(
        "\nCommands to try in another terminal:\n\n  \
         while sleep .2; do curl -s {traffic_1} || curl -s {traffic_2}; done\n  \
         {program} peers{api_1}\n  \
         {program} nodes{api_2}\n  \
         {program} speed-test run --all{api_3}\n  \
         {program} failover move web-1{api_1}\n  \
         {program} health{api_2}\n\n"
    )
}
