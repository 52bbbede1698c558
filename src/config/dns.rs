//! The addresses of this peer in DNS answers, if `[dns]` does not name them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use evenkeel_control::dns::DnsSettings;
use evenkeel_core::model::bounds::PUBLIC_ADDRESSES_MAX;
use evenkeel_core::settings::DocumentReader;
use evenkeel_core::sys;
use evenkeel_proxy::ListenerSettings;

/// The keys that make a peer take part in DNS answers, also if they come from the environment.
pub(super) const ENABLING_KEYS: [&str; 2] = ["listen", "public_addresses"];

/// Sets the public addresses to those of the listeners, unless the settings have some. Warns of useless ones.
pub(super) fn complete(reader: &mut DocumentReader, dns: &mut DnsSettings, listeners: &[ListenerSettings]) {
    const KEY: &str = "dns.public_addresses";
    if reader.is_written(KEY) {
        return;
    }

    dns.public_addresses = find_public_addresses(
        listeners.iter().map(|listener| listener.address.ip()),
        sys::outgoing_address,
    );

    // A DNS name without a pool resolves to the public addresses of the peers.
    let resolves_to_peers = dns.names.iter().any(|name| name.pool.is_none());
    if dns.public_addresses.is_empty() && resolves_to_peers {
        let message = "no answer names this peer, because it has no listener with a known address; write the address \
            for clients, or [] if answers need not name it";
        reader.warn(KEY, message);
    }

    // A peer with `listen = []` answers no queries itself: it has DNS settings so that the answers of other peers
    // contain its addresses. The names of those peers are not known here, so assume that one resolves to the peers.
    let other_peers_answer = dns.listen.is_empty();
    let may_be_in_answers = resolves_to_peers || other_peers_answer;
    let private = dns.public_addresses.iter().find(|address| is_private(**address));
    if may_be_in_answers && let Some(private) = private {
        let message = format!(
            "answers name this peer with {private}, which only its own network can reach; write the address for \
             clients, or this one if they are in the same network"
        );
        reader.warn(KEY, message);
    }
}

/// Returns the addresses at which clients reach listeners with these addresses.
fn find_public_addresses(
    listening: impl Iterator<Item = IpAddr>,
    outgoing_address: impl Fn(IpAddr) -> Option<IpAddr>,
) -> Vec<IpAddr> {
    let mut public_addresses: Vec<IpAddr> = Vec::new();
    for address in listening {
        let candidates = match address {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => [outgoing_address(address), None],
            // A listener at `[::]` accepts IPv4 as well as IPv6.
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => [
                outgoing_address(Ipv4Addr::UNSPECIFIED.into()),
                outgoing_address(address),
            ],
            _ => [Some(address.to_canonical()), None],
        };

        for candidate in candidates.into_iter().flatten() {
            if !public_addresses.contains(&candidate) && public_addresses.len() < PUBLIC_ADDRESSES_MAX {
                public_addresses.push(candidate);
            }
        }
    }
    public_addresses
}

/// Returns true if only machines in the same network can reach an address.
fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || address.is_loopback() || address.is_link_local(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback() || address.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{LoadedSettings, SettingsError, SettingsSources, load_text};

    const REST: &str = r#"[[listener]]
name = "web"
listen = "203.0.113.10:80"
pool = "web"
[[pool]]
name = "web"
node = [{ id = "web-1", address = "127.0.0.1:3000" }]
"#;

    fn load(dns: &str) -> Result<LoadedSettings, SettingsError> {
        load_text(&format!("{dns}\n{REST}"), &SettingsSources::default())
    }

    fn settings(dns: &str) -> DnsSettings {
        load(dns)
            .unwrap_or_else(|error| panic!("{error}"))
            .settings
            .peer
            .dns
            .expect("the section exists")
    }

    #[test]
    fn a_name_alone_is_enough() {
        let loaded = load(
            r#"[[dns.name]]
name = "Edge.example.com.""#,
        )
        .unwrap();
        assert_eq!(loaded.warnings, []);
        let dns = loaded.settings.peer.dns.unwrap();
        assert_eq!(dns.listen, ["[::]:53".parse().unwrap()]);
        assert_eq!(dns.public_addresses, ["203.0.113.10".parse::<IpAddr>().unwrap()]);
        let name = &dns.names[0];
        assert_eq!(
            (name.name.as_str(), name.ttl.as_secs(), name.count.get()),
            ("edge.example.com", 20, 2)
        );
        assert_eq!(load("").unwrap().settings.peer.dns, None);
    }

    #[test]
    fn a_peer_that_no_answer_can_name_gets_a_warning() {
        let warns = |dns: &str| {
            let text = format!(
                r#"{dns}
[[dns.name]]
name = "a.example"
[[pool]]
name = "web""#
            );
            let loaded = load_text(&text, &SettingsSources::default());
            loaded
                .unwrap()
                .warnings
                .iter()
                .any(|warning| warning.message.starts_with("no answer names this peer"))
        };
        assert!(warns("[dns]"), "there is no listener");
        assert!(!warns("[dns]\npublic_addresses = []") && !warns("[dns]\npublic_addresses = \"192.0.2.1\""));
    }

    #[test]
    fn addresses_may_be_one_text_or_a_list() {
        let name = r#"[[dns.name]]
name = "a.example"
pool = "web""#;
        let one = settings(&format!(
            r#"[dns]
listen = "127.0.0.1"
public_addresses = "192.0.2.1"
{name}"#
        ));
        assert_eq!(
            (
                one.listen[0].port(),
                one.public_addresses.len(),
                one.names[0].count.get()
            ),
            (53, 1, 1)
        );
        let two = settings(&format!(
            "[dns]\nlisten = [\"127.0.0.1:5353\", \"::1\"]\npublic_addresses = []\n{name}"
        ));
        assert_eq!(
            (two.listen[0].port(), two.listen[1].port(), two.public_addresses.len()),
            (5_353, 53, 0)
        );
        let none = load("[dns]\nlisten = []").unwrap();
        assert_eq!(
            (none.warnings, none.settings.peer.dns.unwrap().listen),
            (Vec::new(), Vec::new())
        );
    }

    #[test]
    fn an_address_that_is_in_use_is_rejected() {
        let name = r#"[[dns.name]]
name = "a.example"
pool = "web""#;
        let with = |listen: &str| {
            load(&format!(
                "api.listen = \"127.0.0.1:8080\"\n[dns]\nlisten = {listen}\n{name}"
            ))
        };
        for listen in [
            "[\"::\", \"0.0.0.0\"]",
            "[\"127.0.0.1\", \"127.0.0.2\"]",
            "[\"[::]:8080\", \"127.0.0.2:8080\"]",
        ] {
            with(listen).unwrap_or_else(|error| panic!("{listen}: {error}"));
        }
        for (listen, reason) in [
            (
                "[\"0.0.0.0\", \"127.0.0.1\"]",
                "this list already uses 0.0.0.0:53, which includes this address",
            ),
            ("[\"127.0.0.1\", \"127.0.0.1\"]", "this list already uses this address"),
            (
                "\"0.0.0.0:8080\"",
                "it includes 127.0.0.1:8080, which the API (api.listen) already uses",
            ),
            ("\"203.0.113.10:80\"", "listener \"web\" (settings line"),
        ] {
            let errors = with(listen).unwrap_err().faults;
            assert_eq!(
                (errors.count(), errors.faults[0].key.as_str()),
                (1, "dns.listen"),
                "{errors}"
            );
            assert!(errors.to_string().contains(reason), "{errors}");
        }
    }

    #[test]
    fn mistakes_are_explained() {
        for (dns, message) in [
            ("[dns]\nlisten = \"*:53\"", "0.0.0.0:53"),
            ("[dns]\npublic_addresses = \"192.0.2.1:80\"", "without a port"),
            ("[dns]\npublic_addresses = \"0.0.0.0\"", "clients cannot connect to it"),
            ("[[dns.name]]\nname = \"*.example\"", "list every name"),
            (
                r#"[[dns.name]]
name = "a.example"
pool = "wbe""#,
                "did you mean \"web\"?",
            ),
            (
                r#"[[dns.name]]
name = "a.example"
ttl = 300"#,
                "write \"300s\" for seconds",
            ),
            (
                r#"[[dns.name]]
name = "a.example"
count = 9"#,
                "it is more than 8",
            ),
            (
                r#"[[dns.name]]
name = "a.example"
[[dns.name]]
name = "A.example""#,
                "a.example is defined twice",
            ),
        ] {
            let error = load(dns).unwrap_err().to_string();
            assert!(error.contains(message), "{dns}:\n{error}");
        }
    }

    #[test]
    fn a_listener_on_all_addresses_is_reached_at_that_of_the_machine() {
        let own = |family: IpAddr| {
            Some(
                if family.is_ipv4() { "10.0.0.5" } else { "2001:db8::5" }
                    .parse()
                    .unwrap(),
            )
        };
        let found = |listening: &[&str]| {
            let listening = listening.iter().map(|address| address.parse().unwrap());
            find_public_addresses(listening, own)
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
        };
        assert_eq!(found(&["0.0.0.0", "0.0.0.0"]), ["10.0.0.5"]);
        assert_eq!(found(&["::"]), ["10.0.0.5", "2001:db8::5"]);
        assert_eq!(found(&["192.0.2.1", "::"]), ["192.0.2.1", "10.0.0.5", "2001:db8::5"]);
        assert_eq!(found(&[]), [""; 0]);
        assert!(
            ["10.0.0.5", "fd00::1", "127.0.0.1", "fe80::1"]
                .iter()
                .all(|address| is_private(address.parse().unwrap()))
        );
        assert!(
            !["203.0.113.1", "2001:db8::1"]
                .iter()
                .any(|address| is_private(address.parse().unwrap()))
        );
    }
}
