//! The name servers of containers in a network that the driver has created.
//!
//! In such a network, the engine asks the name servers of the machine itself, and so past the VPN of an exit. It asks
//! from inside the container only if the container names its servers. These are the ones of the default network.

use std::net::{IpAddr, Ipv4Addr};

use evenkeel_core::sys::list_name_servers;

/// With systemd-resolved, the first file names only the stub on loopback, and the second one the real servers.
const FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
/// The servers that Docker takes if the machine has none that a container can reach.
const ENGINE_DEFAULTS: [Ipv4Addr; 2] = [Ipv4Addr::new(8, 8, 8, 8), Ipv4Addr::new(8, 8, 4, 4)];

pub(super) async fn find_name_servers() -> Vec<IpAddr> {
    let mut contents = Vec::new();
    for file in FILES {
        contents.push(tokio::fs::read(file).await.unwrap_or_default());
    }
    choose_name_servers(&contents)
}

fn choose_name_servers(contents: &[Vec<u8>]) -> Vec<IpAddr> {
    for content in contents {
        let mut servers = list_name_servers(content);
        // The network has no IPv6.
        servers.retain(|server| server.is_ipv4() && !server.is_loopback());
        if !servers.is_empty() {
            return servers;
        }
    }
    ENGINE_DEFAULTS.map(IpAddr::from).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_gets_servers_that_it_can_reach() {
        let stub = "nameserver 127.0.0.53\n";
        for (files, expected) in [
            (
                [
                    "nameserver 192.0.2.1\nnameserver 2001:db8::1\n",
                    "nameserver 192.0.2.2\n",
                ],
                "192.0.2.1",
            ),
            ([stub, "nameserver 192.0.2.2\n"], "192.0.2.2"),
            ([stub, ""], "8.8.8.8 8.8.4.4"),
        ] {
            let servers = choose_name_servers(&files.map(Vec::from));
            let shown: Vec<String> = servers.iter().map(IpAddr::to_string).collect();
            assert_eq!(shown.join(" "), expected);
        }
    }
}
