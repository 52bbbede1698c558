//! Decides which changed settings take effect only after a restart.

use evenkeel_control::dns::DnsSettings;
use evenkeel_proxy::ProxySettings;

use crate::config::Settings;
use crate::peer::{ClusterSettings, PeerSettings};

/// Returns true if the old value of a setting stays in effect after a reload, because the new one needs a restart or
/// was rejected. `current` has the settings in effect, and `new_settings` those in the file.
pub(super) fn keeps_old_value(
    key: &str,
    restart_sections: &[&str],
    current: &Settings,
    new_settings: &Settings,
) -> bool {
    // The key of an entry of a list begins with the name of the list and a space. Other keys look like "api.listen".
    if let Some((list @ ("address" | "discover" | "list"), _)) = key.split_once(' ') {
        return restart_sections.contains(&format!("[[{list}]]").as_str());
    }

    // The reload is done, so a value that still differs between `current` and `new_settings` was not applied.
    match key.split_once('.') {
        Some(("api", "listen")) => current.api.listen() != new_settings.api.listen(),
        Some(("api", _)) => {
            current.api.tls() != new_settings.api.tls() || current.api.access() != new_settings.api.access()
        }
        Some((
            "cluster",
            "key_file" | "authority_file" | "certificate_file" | "certificate_key_file" | "cookie_key_file",
        )) => current.peer.cluster.as_ref().map(cluster_keys) != new_settings.peer.cluster.as_ref().map(cluster_keys),
        // Unlike the rest of [peer], these take effect at once.
        Some(("peer", "carry_to" | "guard_checks")) => false,
        Some(("catalog", "accept_shared" | "file_folders" | "log_folders")) => false,
        // DNS names and the rate limit take effect at once, unless the whole section was added or removed.
        Some(("dns", dns_key)) if !matches!(dns_key, "listen" | "public_addresses") => {
            current.peer.dns.is_some() != new_settings.peer.dns.is_some()
        }
        Some((section, _)) => restart_sections
            .iter()
            .any(|changed| changed.trim_matches(['[', ']']) == section),
        None => false,
    }
}

/// Returns the settings of a cluster that take effect immediately.
pub(super) fn cluster_keys(cluster: &ClusterSettings) -> impl PartialEq {
    (&cluster.trust, &cluster.cookie_keys)
}

/// Returns the sections of the settings that have changed and need a restart.
pub(super) fn sections_needing_restart(current: &Settings, new_settings: &Settings) -> Vec<&'static str> {
    // Every field is named here, so that a new setting cannot be forgotten. Those with `_` take effect immediately.
    let Settings { peer, api, log } = new_settings;
    let PeerSettings {
        id,
        region,
        data_dir,
        proxy,
        catalog: _,
        desired: _,
        text: _,
        follow_file,
        shared: _,
        tls: _,
        node_sockets: _,
        carry_to: _,
        guard_checks: _,
        drivers: _,
        receivers: _,
        geo: _,
        history,
        speed: _,
        dns,
        addresses,
        sources,
        lists,
        providers: _,
        cluster,
    } = peer;
    let ProxySettings {
        workers,
        listeners: _,
        announce,
        drain,
        idle,
        connections_max,
        cache_bytes,
        traces,
    } = proxy;

    let old = &current.peer;
    let old_proxy = &old.proxy;
    let is_same_peer = *id == old.id
        && *region == old.region
        && *data_dir == old.data_dir
        && *workers == old_proxy.workers
        && *announce == old_proxy.announce
        && *drain == old_proxy.drain
        && *connections_max == old_proxy.connections_max
        && *cache_bytes == old_proxy.cache_bytes;

    let sections = [
        ("[peer]", !is_same_peer),
        ("[api]", *api != current.api),
        ("[log]", *log != current.log),
        ("[traces]", *traces != old_proxy.traces),
        ("[upstream]", *idle != old_proxy.idle),
        (
            "[cluster]",
            cluster.as_ref().map(cluster_start_settings) != old.cluster.as_ref().map(cluster_start_settings),
        ),
        ("[catalog]", *follow_file != old.follow_file),
        // A reload applies addresses, unless the process lacks the capabilities for them.
        ("[[address]]", *addresses != old.addresses),
        ("[[discover]]", *sources != old.sources),
        ("[[list]]", *lists != old.lists),
        ("[history]", *history != old.history),
        (
            "[dns]",
            dns.as_ref().map(dns_addresses) != old.dns.as_ref().map(dns_addresses),
        ),
    ];
    sections
        .into_iter()
        .filter(|(_, differs)| *differs)
        .map(|(section, _)| section)
        .collect()
}

/// Returns the DNS settings that take effect only after a restart.
fn dns_addresses(dns: &DnsSettings) -> impl PartialEq {
    let DnsSettings {
        listen,
        public_addresses,
        rate_limit: _,
        names: _,
    } = dns;
    (listen, public_addresses)
}

/// Returns the settings of a cluster that take effect only after a restart.
fn cluster_start_settings(cluster: &ClusterSettings) -> impl PartialEq {
    let ClusterSettings {
        name,
        listen,
        advertise,
        traffic_port,
        seeds,
        preset,
        election_timeout,
        trust: _,
        cookie_keys: _,
        protocols,
        founders,
    } = cluster;
    (
        name,
        listen,
        advertise,
        traffic_port,
        seeds,
        preset,
        election_timeout,
        protocols,
        founders,
    )
}

#[cfg(test)]
pub(super) mod tests {
    use evenkeel_cluster::link::TrustSource;

    use super::*;
    use crate::config::{self, Environment, SettingsFlags, SettingsSources};

    pub(crate) fn settings(variables: &[(&str, &str)]) -> Settings {
        let regions = [("REGIONAL_ENDPOINTS", "us:us.example:80")];
        let environment: Environment = regions.iter().chain(variables).copied().collect();
        let sources = SettingsSources {
            environment,
            flags: SettingsFlags::default(),
            ..SettingsSources::default()
        };
        config::load(&sources)
            .unwrap_or_else(|error| panic!("{error}"))
            .settings
    }

    #[test]
    fn sections_whose_changes_need_a_restart_are_named() {
        let cluster = ("EVENKEEL_CLUSTER_LISTEN", "127.0.0.1:7940");
        let now = settings(&[cluster]);
        assert_eq!(sections_needing_restart(&now, &now), [""; 0]);
        for (variable, section) in [
            (("EVENKEEL_PEER_DRAIN", "1s"), "[peer]"),
            (("EVENKEEL_PEER_MAX_CONNECTIONS", "9"), "[peer]"),
            (("EVENKEEL_PEER_CACHE_MEMORY", "1GiB"), "[peer]"),
            (("EVENKEEL_API_LISTEN", "127.0.0.1:1"), "[api]"),
            (("EVENKEEL_LOG_LEVEL", "debug"), "[log]"),
            (("EVENKEEL_UPSTREAM_IDLE_CONNECTIONS", "1"), "[upstream]"),
            (("EVENKEEL_CLUSTER_PRESET", "wan"), "[cluster]"),
            (("EVENKEEL_CLUSTER_EXPECT", "3"), "[cluster]"),
            (("EVENKEEL_PEER_DATA_DIR", "/elsewhere"), "[peer]"),
            (("EVENKEEL_CATALOG_FOLLOW_FILE", "true"), "[catalog]"),
            (("EVENKEEL_DNS_LISTEN", "127.0.0.1:5353"), "[dns]"),
            (("EVENKEEL_HISTORY_ENABLED", "false"), "[history]"),
            (("EVENKEEL_HISTORY_INTERVAL", "7s"), "[history]"),
        ] {
            assert_eq!(
                sections_needing_restart(&now, &settings(&[cluster, variable])),
                [section]
            );
        }
        let other_pool = settings(&[cluster, ("LOAD_BALANCER_STRATEGY", "random")]);
        assert_eq!(
            sections_needing_restart(&now, &other_pool),
            [""; 0],
            "a change of the catalog needs no restart"
        );
        assert_eq!(
            sections_needing_restart(&now, &settings(&[])),
            ["[cluster]", "[catalog]"],
            "a peer without a cluster follows its file"
        );
        let mut fewer = now.clone();
        fewer.peer.proxy.listeners.clear();
        assert_eq!(
            sections_needing_restart(&now, &fewer),
            [""; 0],
            "a change of listeners needs no restart"
        );
        let mut rekeyed = now.clone();
        if let Some(cluster) = &mut rekeyed.peer.cluster {
            let key = evenkeel_core::keys::ClusterKey::generate().unwrap();
            cluster.trust = TrustSource::Keys(evenkeel_core::keys::KeyRing::of(key));
        }
        assert_eq!(
            sections_needing_restart(&now, &rekeyed),
            [""; 0],
            "a change of keys needs no restart"
        );
    }

    #[test]
    fn new_cluster_keys_are_shown_even_if_their_section_needs_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("cluster.key");
        std::fs::write(
            &file,
            evenkeel_core::keys::ClusterKey::generate()
                .unwrap()
                .to_text()
                .as_bytes(),
        )
        .unwrap();
        let listen = ("EVENKEEL_CLUSTER_LISTEN", "127.0.0.1:7940");
        let mut now = settings(&[listen]);
        let key_file = ("EVENKEEL_CLUSTER_KEY_FILE", file.to_str().unwrap());
        let new_settings = settings(&[listen, key_file, ("EVENKEEL_CLUSTER_PRESET", "wan")]);
        let sections = sections_needing_restart(&now, &new_settings);
        assert_eq!(sections, ["[cluster]"]);
        assert!(
            keeps_old_value("cluster.key_file", &sections, &now, &new_settings),
            "the key was not applied"
        );
        // The reload applies the key.
        now.peer.cluster.as_mut().unwrap().trust = new_settings.peer.cluster.as_ref().unwrap().trust.clone();
        assert!(!keeps_old_value("cluster.key_file", &sections, &now, &new_settings));
        assert!(keeps_old_value("cluster.preset", &sections, &now, &new_settings));
    }

    #[test]
    fn only_the_address_of_the_api_keeps_its_old_value() {
        let now = settings(&[]);
        let read = settings(&[("EVENKEEL_API_LISTEN", "127.0.0.1:1")]);
        let sections = sections_needing_restart(&now, &read);
        assert_eq!(sections, ["[api]"]);
        for (key, keeps) in [
            ("api.listen", true),
            ("api.user", false),
            ("peer.id", false),
            ("listener", false),
        ] {
            assert_eq!(keeps_old_value(key, &sections, &now, &read), keeps, "{key}");
        }
    }

    #[test]
    fn a_changed_list_keeps_its_old_value() {
        let now = settings(&[]);
        let key = "list \"scanners\" interval";
        assert!(keeps_old_value(key, &["[[list]]"], &now, &now));
        assert!(!keeps_old_value(key, &["[[address]]"], &now, &now));
    }
}
