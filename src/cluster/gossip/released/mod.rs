//! Compares every gossip key, and the messages of chitchat that transport them, with those of released versions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use chitchat::{ChitchatId, ChitchatMessage, Deserializable, NodeState, Serializable};
use evenkeel_core::model::{
    ClusterId, Health, NodeHealthReport, NodeKey, NodeSpeed, PeerId, PostgresRole, Preset, RegionName,
    ReplicationState, RequestRates, ResourceUsage, Revision,
};
use evenkeel_core::settings::CatalogLevel;
use evenkeel_core::sys;
use evenkeel_core::view::Event;
use evenkeel_testing::{Sample, check};

use super::description::{PeerDescription, PeerSetup};
use super::exact_values::Figures;
use super::part::static_values;
use super::peer_info::ElectionReport;
use super::publisher::Publisher;
use super::reader::{GossipReader, GossipUpdate};
use super::reported_containers::ContainerReport;
use super::settings::{GossipSettings, GossipTiming};
use super::value_pages::ReceivedPages;
use crate::state::OwnReport;
use crate::wire::BallotMemory;

const OBSERVER: &str = "fra-2";
const PUBLIC_ADDRESSES: [IpAddr; 1] = [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 10))];

fn key(first: u8) -> NodeKey {
    NodeKey::from_bytes([first, 2, 3, 4, 5, 6])
}

/// Returns nodes with every flag and every measurement that a page of observations can have.
fn sample_observations() -> Vec<(NodeKey, NodeHealthReport)> {
    let replica = |lag_ms| {
        Some(ReplicationState {
            role: PostgresRole::Replica { lag_ms },
            timeline: 0x0102_0304,
        })
    };
    let up = NodeHealthReport {
        vote: Some(Health::Up),
        ..NodeHealthReport::default()
    };
    let all = [
        up,
        NodeHealthReport {
            vote: Some(Health::Degraded),
            reached_before: true,
            ..up
        },
        NodeHealthReport {
            vote: Some(Health::Down),
            latency: Some(Duration::from_millis(12)),
            ..up
        },
        NodeHealthReport {
            vote: None,
            ejected: true,
            ..up
        },
        NodeHealthReport {
            usage: ResourceUsage {
                cpu_percent: Some(42.0),
                memory_mb: None,
            },
            ..up
        },
        NodeHealthReport {
            usage: ResourceUsage {
                cpu_percent: None,
                memory_mb: Some(512.0),
            },
            ..up
        },
        NodeHealthReport {
            replication: Some(ReplicationState {
                role: PostgresRole::Primary,
                timeline: 7,
            }),
            ..up
        },
        NodeHealthReport {
            replication: replica(None),
            ..up
        },
        NodeHealthReport {
            replication: replica(Some(0)),
            ..up
        },
        NodeHealthReport {
            vote: Some(Health::Up),
            reached_before: true,
            latency: Some(Duration::from_micros(370)),
            usage: ResourceUsage {
                cpu_percent: Some(7.0),
                memory_mb: Some(80.0),
            },
            replication: replica(Some(5_000)),
            ejected: true,
        },
    ];
    (1..).map(key).zip(all).collect()
}

/// Returns speed tests of two nodes on one gossip page, one with every measurement and one with none.
fn sample_speeds() -> Vec<(NodeKey, NodeSpeed)> {
    let full = NodeSpeed {
        at_s: 1_795_277_804,
        latency_ms: Some(12.345),
        download_mbps: Some(93.5),
        upload_mbps: Some(41.25),
        reaches_endpoints: Some(true),
    };
    let empty = NodeSpeed {
        at_s: 1_795_277_805,
        latency_ms: None,
        download_mbps: None,
        upload_mbps: None,
        reaches_endpoints: Some(false),
    };
    vec![(key(5), full), (key(69), empty)]
}

fn sample_demand() -> RequestRates {
    let rate = |region: &str, rate| (region.parse().unwrap(), rate);
    RequestRates {
        by_region: vec![rate("eu-west", 230.0), rate("us", 7.4)],
        guests: 40.5,
    }
}

fn sample_containers() -> ContainerReport {
    let nodes = |first| BTreeSet::from([key(first)]);
    ContainerReport {
        gone: nodes(1),
        located: nodes(2),
        unchanged: nodes(3),
    }
}

/// Returns all keys that a peer can publish about itself and about nodes.
fn sample_state() -> NodeState {
    let settings = GossipSettings {
        cluster: "prod".parse().unwrap(),
        id: OBSERVER.parse().unwrap(),
        region: "eu-west".parse().unwrap(),
        advertise: ([192, 0, 2, 7], 7_940).into(),
        api: "192.0.2.7:7900".to_owned(),
        public_addresses: PUBLIC_ADDRESSES.to_vec(),
        setup: PeerSetup::default(),
        seeds: Vec::new(),
        timing: GossipTiming::from_preset(Preset::Lan),
    };
    let mut publisher = Publisher::default();
    sample_observations()
        .iter()
        .for_each(|(node, received)| publisher.set_report(*node, Some(received)));
    sample_speeds()
        .into_iter()
        .for_each(|(node, speed)| publisher.set_speed(node, Some(speed)));
    (0..3).for_each(|_| publisher.record_checks_on_schedule());
    publisher.set_load(vec![(key(1), 100), (key(2), 3)]);
    publisher.set_demand(sample_demand());
    publisher.set_cluster_id(ClusterId([0xc1; 16]));
    publisher.set_containers(&sample_containers());
    let election = ElectionReport::parse("complete ams-1");
    let report = OwnReport {
        election,
        is_restarting: true,
        is_leaving: true,
        ..OwnReport::default()
    };
    publisher.set_status(Some(Revision::new(42).unwrap()), &report);
    let mut state = NodeState::for_test();
    static_values(&settings)
        .into_iter()
        .for_each(|(key, value)| state.set(key, value));
    publisher.write_changes(&mut state, 2, sys::now());
    state
}

/// Reads one key as another peer does.
fn read_as_peer(key: &str, text: &str) -> Result<(GossipReader, GossipUpdate), String> {
    let id = |name| ChitchatId::new(name, 7, ([192, 0, 2, 7], 7_940).into());
    let mut state = NodeState::for_test();
    state.set(key, text);
    let mut reader = GossipReader::default();
    let (states, live) = (BTreeMap::from([(id(OBSERVER), state)]), BTreeSet::from([id(OBSERVER)]));
    let round = reader.read(&id("own"), &states, &live, sys::now());
    if reader.unreadable_values_total() == 0 {
        Ok((reader, round))
    } else {
        Err("other peers cannot read it".to_owned())
    }
}

/// Returns a sample for a key. `pick` selects the part of the decoded state that must equal the value.
fn sample<T: Debug + PartialEq + 'static>(
    state: &NodeState,
    key: &'static str,
    value: T,
    pick: impl Fn(&GossipReader, &GossipUpdate) -> Option<T> + 'static,
) -> Sample {
    Sample::text(key, value, state.get(key).unwrap_or_default().to_owned(), move |text| {
        let (reader, round) = read_as_peer(key, text)?;
        pick(&reader, &round).ok_or_else(|| "other peers ignore it".to_owned())
    })
}

/// Returns a sample of the words with which a peer of 0.3 describes itself.
fn words_sample(name: &str, setup: PeerSetup) -> Sample {
    let description = PeerDescription {
        level: CatalogLevel::V0_3,
        ..PeerDescription::new(setup)
    };
    let words = description.to_words();
    Sample::text(name, Some(description), words, |text| {
        Ok(PeerDescription::from_words(text))
    })
}

fn container_list(state: &NodeState, name: &'static str, nodes: BTreeSet<NodeKey>) -> Sample {
    sample(state, name, nodes, move |_, round| {
        round
            .containers
            .iter()
            .find(|(_, key, _)| key == name)
            .map(|(_, _, nodes)| nodes.clone())
    })
}

/// Returns the exact figures of the sample observations. CPU and memory usage are hundredths, plus 1.
fn sample_figures() -> Vec<(NodeKey, String)> {
    let figures = [(5, 0, 4_201, 0), (6, 0, 0, 51_201), (10, 370, 701, 8_001)];
    let text = |latency, cpu, memory| format!("Figures {{ latency_us: {latency}, cpu: {cpu}, memory: {memory} }}");
    figures
        .into_iter()
        .map(|(node, latency, cpu, memory)| (key(node), text(latency, cpu, memory)))
        .collect()
}

fn read_figures(text: &str) -> Result<Vec<(NodeKey, String)>, String> {
    let mut pages: ReceivedPages<Figures> = ReceivedPages::default();
    if !pages.read_page(0, text, 1) {
        return Err("other peers cannot read it".to_owned());
    }
    Ok(pages
        .page_nodes(0)
        .filter_map(|node| Some((node, format!("{:?}", pages.get(node)?.0))))
        .collect())
}

fn find_event<T>(round: &GossipUpdate, pick: impl Fn(&Event) -> Option<T>) -> Option<T> {
    round.events.iter().find_map(pick)
}

/// Compares two reports. Measurements are rounded when they are sent, so they only have to be close.
fn is_near(received: &NodeHealthReport, expected: &NodeHealthReport) -> bool {
    let near = |one: Option<f64>, other: Option<f64>, part: f64| match (one, other) {
        (Some(one), Some(other)) => (one - other).abs() <= other * part,
        (one, other) => one == other,
    };
    let lag = |received: &NodeHealthReport| {
        received
            .replication
            .and_then(|state| state.role.lag_ms())
            .map(f64::from)
    };
    let role = |received: &NodeHealthReport| received.replication.map(|state| (state.role.name(), state.timeline));
    (received.vote, received.reached_before, received.ejected, role(received))
        == (expected.vote, expected.reached_before, expected.ejected, role(expected))
        && near(
            received.latency.map(|at| at.as_secs_f64()),
            expected.latency.map(|at| at.as_secs_f64()),
            0.04,
        )
        && near(received.usage.cpu_percent, expected.usage.cpu_percent, 0.0)
        && near(received.usage.memory_mb, expected.usage.memory_mb, 0.04)
        && near(lag(received), lag(expected), 0.13)
}

/// Returns the numbers of active requests that were received.
fn find_loads(round: &GossipUpdate) -> Option<Vec<(NodeKey, u32)>> {
    find_event(round, |event| {
        if let Event::Load { in_flight: loads, .. } = event {
            Some(loads.clone())
        } else {
            None
        }
    })
}

/// Returns samples of the keys by which pages identify nodes.
fn node_key_samples() -> [Sample; 4] {
    let (node, address) = ("web-1".parse().unwrap(), "10.0.0.1:80".parse().unwrap());
    let server = "rack-1".parse().unwrap();
    let node_keys = [
        ("node_key/of", NodeKey::of(&node, &address)),
        ("node_key/of_name", NodeKey::of_name(&node)),
        (
            "node_key/standing",
            NodeKey::of_placement(&node, &address, Some(&server)),
        ),
        (
            "node_key/standing_anywhere",
            NodeKey::of_placement(&node, &address, None),
        ),
    ];
    node_keys.map(|(name, key)| Sample::computed(name, format!("{key:?}")))
}

#[test]
fn gossip_keys_and_messages_stay_compatible_with_released_versions() {
    let state = sample_state();
    let peer: PeerId = OBSERVER.parse().unwrap();
    let facts = {
        let peer = peer.clone();
        move |reader: &GossipReader| {
            let facts = reader.peer_facts(&peer);
            (facts.api, facts.software, facts.catalog)
        }
    };
    let (api, software, catalog) = (facts.clone(), facts.clone(), facts);
    let region: RegionName = "eu-west".parse().unwrap();
    let samples = [
        sample(&state, "region", region, |_, round| round.sightings[0].region.clone()),
        sample(&state, "api", "192.0.2.7:7900".to_owned(), move |reader, _| {
            api(reader).0
        }),
        // The value includes the version.
        sample(&state, "software", "evenkeel 0.1.0".to_owned(), move |reader, _| {
            software(reader).1
        })
        .allow_other_encodings(),
        sample(
            &state,
            "election",
            ElectionReport {
                memory: BallotMemory::Whole,
                leader: "ams-1".parse().ok(),
            },
            |_, round| round.sightings[0].election.clone(),
        ),
        // The value includes the level of the version.
        sample(
            &state,
            "about",
            PeerDescription {
                level: CatalogLevel::V0_3,
                ..PeerDescription::new(PeerSetup::default())
            },
            |reader, _| reader.peer_facts(&OBSERVER.parse().unwrap()).description().cloned(),
        )
        .allow_other_encodings(),
        words_sample(
            "logins/founder",
            PeerSetup {
                has_pools: true,
                ..PeerSetup::default()
            },
        ),
        words_sample(
            "logins/joined",
            PeerSetup {
                has_joined: true,
                ..PeerSetup::default()
            },
        ),
        words_sample(
            "logins/transient",
            PeerSetup {
                preset: Preset::Wan,
                is_transient: true,
                ..PeerSetup::default()
            },
        ),
        sample(&state, "leaving", true, |_, round| Some(round.sightings[0].leaving)),
        sample(&state, "sweep", (), |_, round| {
            find_event(round, |event| matches!(event, Event::Swept { .. }).then_some(()))
        }),
        // Counts are rounded to steps of a quarter.
        sample(&state, "load", vec![(key(1), 108), (key(2), 3)], |_, round| {
            find_loads(round)
        }),
        sample(&state, "demand", sample_demand(), |_, round| {
            find_event(round, |event| {
                if let Event::Demand { demand, .. } = event {
                    Some(demand.clone())
                } else {
                    None
                }
            })
        }),
        sample(&state, "catalog", Revision::new(42).unwrap(), move |reader, _| {
            catalog(reader).2
        }),
        sample(&state, "page.0", sample_observations(), |_, round| {
            let expected = sample_observations();
            let received = find_event(round, |event| match event {
                Event::Heard { page: 0, nodes, .. } => Some(nodes.clone()),
                _ => None,
            })?;
            let is_near =
                |((node, received), (of, expected)): (&(NodeKey, NodeHealthReport), &(NodeKey, NodeHealthReport))| {
                    node == of && is_near(received, expected)
                };
            Some(
                if received.len() == expected.len() && received.iter().zip(&expected).all(is_near) {
                    expected
                } else {
                    received
                },
            )
        }),
        sample(&state, "speed.5", sample_speeds(), |_, round| {
            round
                .speeds
                .first()
                .filter(|page| page.page == 5)
                .map(|page| page.nodes.clone())
        }),
        sample(&state, "restarting", true, |_, round| {
            Some(round.sightings[0].restarting)
        }),
        Sample::computed("cluster", state.get("cluster").unwrap_or_default()),
        sample(&state, "public", PUBLIC_ADDRESSES.to_vec(), move |reader, _| {
            Some(reader.peer_facts(&peer).public_addresses)
        }),
        container_list(&state, "stale", sample_containers().gone),
        container_list(&state, "located", sample_containers().located),
        container_list(&state, "unchanged", sample_containers().unchanged),
        Sample::text(
            "figures.0",
            sample_figures(),
            state.get("figures.0").unwrap_or_default().to_owned(),
            read_figures,
        ),
        sample(&state, "connections.0", vec![(key(1), 100), (key(2), 3)], |_, round| {
            find_loads(round)
        }),
    ];

    let write = |message: &ChitchatMessage| {
        let mut bytes = Vec::new();
        message.serialize(&mut bytes);
        Ok::<_, ()>(bytes)
    };
    let read = |mut bytes: &[u8]| ChitchatMessage::deserialize(&mut bytes);
    let messages = super::fuzzing::seed_messages();
    let names = [
        "syn",
        "syn_ack/without_values",
        "syn_ack/with_values",
        "ack",
        "bad_cluster",
    ];
    let messages = names.into_iter().zip(&messages).map(|(name, bytes)| {
        let message = read(bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        Sample::bytes(format!("message/{name}"), message, write, read)
    });
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/gossip/released"),
        &samples
            .into_iter()
            .chain(messages)
            .chain(node_key_samples())
            .collect::<Vec<_>>(),
        &[],
    );
}
