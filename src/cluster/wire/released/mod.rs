//! Compares the encoding of every message between peers with that of released versions.

use std::time::Duration;

use evenkeel_core::model::{
    ClusterId, DrainProgress, DrainStatus, Electors, ElectorsHash, EntryHeader, EntryId, MinElectionTimeout, NodeId,
    NodeKey, PeerId, Revision, Term, ValueHash,
};
use evenkeel_testing::{Sample, check};

use crate::wire::{
    AdvertisedAddress, BallotMemory, ElectionMessage, ElectorStatus, ElectorsChange, FailureHint, Hello, HelloResponse,
    Message, PaceMessage, Query, QueryResponse, RejectReason, SilenceHint, SpeedMessage, TrunkEnd, TrunkMessage,
    VotePhase, VoteResult,
};

fn peer(id: &str) -> PeerId {
    id.parse().unwrap()
}

fn term(number: u64) -> Term {
    Term::new(number).unwrap()
}

fn revision(number: u64) -> Revision {
    Revision::new(number).unwrap()
}

fn min_timeout(ms: u64) -> MinElectionTimeout {
    MinElectionTimeout::new(Duration::from_millis(ms)).unwrap()
}

fn electors() -> Electors {
    Electors::new(["ams-1", "fra-2", "waw-3"].map(peer)).unwrap()
}

fn entry_header(stamp: u64, number: u64) -> EntryHeader {
    let hash = ValueHash::new([u8::try_from(number).unwrap(); 32]);
    EntryHeader {
        stamp: term(stamp),
        revision: revision(number),
        hash,
        electors: electors(),
        cluster: ClusterId([0xc1; 16]),
    }
}

fn hellos() -> Vec<Sample> {
    let full = Hello {
        cluster: "prod".parse().unwrap(),
        id: peer("ams-1"),
        region: "eu-west".parse().unwrap(),
        incarnation: 1_795_277_804_495,
        advertised: AdvertisedAddress::new("[2001:db8::1]:7940".parse().unwrap()).unwrap(),
        cluster_id: Some(ClusterId([0xc1; 16])),
        software: "evenkeel 0.1.0".parse().unwrap(),
    };
    let advertised = AdvertisedAddress::new("192.0.2.7:7941".parse().unwrap()).unwrap();
    let new = Hello {
        advertised,
        cluster_id: None,
        ..full.clone()
    };
    let answer = |name: &str, answer| Sample::bytes(name, answer, HelloResponse::encode, HelloResponse::decode);
    let refused = RejectReason::ALL.map(|reason| {
        answer(
            &format!("hello_answer/refused/{}", reason.name()),
            HelloResponse::Refused {
                reason,
                by: peer("waw-3"),
            },
        )
    });
    let mut samples = vec![
        Sample::bytes("hello/of_a_cluster", full.clone(), Hello::encode, Hello::decode),
        Sample::bytes("hello/of_a_new_peer", new, Hello::encode, Hello::decode),
        answer("hello_answer/welcome", HelloResponse::Welcome(full)),
    ];
    samples.extend(refused);
    samples
}

fn elections() -> Vec<Sample> {
    let (run_id, number, campaign_term) = (0x11, 0x22, term(0x33));
    let newest = EntryId {
        stamp: term(0x44),
        revision: revision(0x55),
    };
    let vote = |result| Message::VoteResponse {
        run_id,
        phase: VotePhase::Vote,
        campaign_term,
        result,
    };
    let messages = [
        ("hail", Message::StatusRequest { run_id }),
        (
            "status/whole",
            Message::Status(ElectorStatus {
                run_id,
                memory: BallotMemory::Whole,
                accepted: Some(entry_header(0x66, 0x67)),
                committed: Some(entry_header(0x68, 0x69)),
                min_timeout: min_timeout(300),
            }),
        ),
        (
            "status/lost",
            Message::Status(ElectorStatus {
                run_id,
                memory: BallotMemory::Lost,
                accepted: None,
                committed: None,
                min_timeout: min_timeout(1_500),
            }),
        ),
        (
            "ask/pre_vote",
            Message::VoteRequest {
                run_id,
                phase: VotePhase::PreVote,
                campaign_term,
                newest,
            },
        ),
        (
            "ask/vote",
            Message::VoteRequest {
                run_id,
                phase: VotePhase::Vote,
                campaign_term,
                newest,
            },
        ),
        ("answer/granted", vote(VoteResult::Granted)),
        ("answer/held", vote(VoteResult::Held { for_ms: 250 })),
        ("answer/refused", vote(VoteResult::Refused)),
        ("answer/forgotten", vote(VoteResult::Forgotten)),
        (
            "answer/pre_vote",
            Message::VoteResponse {
                run_id,
                phase: VotePhase::PreVote,
                campaign_term,
                result: VoteResult::Held { for_ms: 70_000 },
            },
        ),
        (
            "beat/with_values",
            Message::Heartbeat {
                run_id,
                number,
                min_timeout: min_timeout(300),
                proposed: Some(entry_header(0x66, 0x67)),
                committed: Some(entry_header(0x68, 0x69)),
            },
        ),
        (
            "beat/without_values",
            Message::Heartbeat {
                run_id,
                number,
                min_timeout: min_timeout(300),
                proposed: None,
                committed: None,
            },
        ),
        (
            "beaten/whole",
            Message::HeartbeatResponse {
                run_id,
                number,
                memory: BallotMemory::Whole,
                accepted: newest,
            },
        ),
        (
            "beaten/lost",
            Message::HeartbeatResponse {
                run_id,
                number,
                memory: BallotMemory::Lost,
                accepted: newest,
            },
        ),
        ("resign", Message::Resign),
    ];
    let sample = |(name, content)| {
        let (cluster, electors): (_, Option<ElectorsHash>) = (Some(ClusterId([0xc1; 16])), Some(electors().hash()));
        let message = ElectionMessage {
            cluster,
            electors,
            term: term(0x77),
            content,
        };
        Sample::bytes(
            format!("election/{name}"),
            message,
            ElectionMessage::encode,
            ElectionMessage::decode,
        )
    };
    let alone = ElectionMessage {
        cluster: None,
        electors: None,
        term: term(1),
        content: Message::Resign,
    };
    let alone = Sample::bytes(
        "election/of_no_cluster",
        alone,
        ElectionMessage::encode,
        ElectionMessage::decode,
    );
    messages.into_iter().map(sample).chain([alone]).collect()
}

fn queries() -> Vec<Sample> {
    let json = |text: &str| text.as_bytes().to_vec();
    let queries = [
        ("value", Query::Value(ValueHash::new([0xab; 32]))),
        ("desired", Query::Desired([0xcd; 16])),
        ("write", Query::Write(json(r#"{"a":1}"#))),
        ("electors/add", Query::Electors(ElectorsChange::Add(peer("ams-1")))),
        (
            "electors/remove",
            Query::Electors(ElectorsChange::Remove(peer("fra-2"))),
        ),
        ("drain", Query::Drain("web-1".parse().unwrap())),
        ("order", Query::Order(json(r#"{"b":2}"#))),
        ("operate", Query::Operate(json(r#"{"c":3}"#))),
        ("report", Query::Report),
        ("events", Query::Events),
        ("history", Query::History(json(r#"{"d":4}"#))),
        ("speed", Query::Speed(json(r#"{"e":5}"#))),
        ("check", Query::Check(json(r#"{"f":6}"#))),
        ("traffic", Query::Traffic),
        ("notice", Query::Notice(json(r#"{"g":7}"#))),
        ("measure", Query::Measure(json(r#"{"h":8}"#))),
        ("rebalance", Query::Rebalance(json(r#"{"i":9}"#))),
        ("forward", Query::Forward(vec![0, 5, 7])),
        ("secrets", Query::Secrets(json(r#"{"k":11}"#))),
        ("addresses", Query::Addresses(json(r#"{"l":12}"#))),
        ("discovery", Query::Discovery(json(r#"{"m":13}"#))),
        ("limits", Query::Limits(vec![1, 0, 0])),
        ("check_address", Query::CheckAddress(json(r#"{"n":14}"#))),
        (
            "relay",
            Query::Relay {
                from: peer("ams-1"),
                to: peer("fra-2"),
                query: vec![0, 5, 8],
            },
        ),
        ("path", Query::Path(json(r#"{"o":15}"#))),
        ("requests", Query::Requests(json(r#"{"p":16}"#))),
        ("counters", Query::Counters(json(r#"{"q":17}"#))),
        ("settings", Query::Settings(json(r#"{"r":18}"#))),
        ("text", Query::Text([0x13; 16])),
        ("purge", Query::Purge(json(r#"{"s":20}"#))),
    ];
    let drain = DrainStatus {
        begun: revision(0x12),
        passed_ms: 0x34,
        left: DrainProgress {
            in_flight: 0x56,
            cut: 0x78,
        },
    };
    let answers = [
        ("bytes", QueryResponse::Bytes(Some(vec![1, 2, 3]))),
        ("bytes/none", QueryResponse::Bytes(None)),
        ("drain", QueryResponse::Drain(Some(drain))),
        ("drain/none", QueryResponse::Drain(None)),
        ("outcome", QueryResponse::Outcome(json(r#"{"j":10}"#))),
    ];
    let query = |(name, query)| Sample::bytes(format!("query/{name}"), query, Query::encode, Query::decode);
    let answer = |(name, answer)| {
        Sample::bytes(
            format!("query_answer/{name}"),
            answer,
            QueryResponse::encode,
            QueryResponse::decode,
        )
    };
    queries
        .into_iter()
        .map(query)
        .chain(answers.into_iter().map(answer))
        .collect()
}

fn trunk_messages() -> Vec<Sample> {
    let entry = TrunkEnd {
        id: peer("ams-1"),
        incarnation: 0x11,
    };
    let carrier = TrunkEnd {
        id: peer("fra-2"),
        incarnation: 0x22,
    };
    let offer = [
        (NodeKey::from_bytes([1, 2, 3, 4, 5, 6]), true),
        (NodeKey::from_bytes([7; 6]), false),
    ];
    let messages = [
        ("path/hello", TrunkMessage::Hello { entry, carrier }),
        ("path/offer", TrunkMessage::Offer(offer.into())),
        (
            "path/credit",
            TrunkMessage::Credit {
                stream: 0x11,
                read: 0x22,
                limit: 0x3344,
            },
        ),
        (
            "path/broken",
            TrunkMessage::Broken {
                stream: 0x11,
                after: 0x22,
            },
        ),
        ("path/unused", TrunkMessage::Unused),
    ];

    messages
        .map(|(name, message)| Sample::bytes(name, message, TrunkMessage::encode, TrunkMessage::decode))
        .into()
}

fn paces() -> Vec<Sample> {
    let response = serde_json::json!({
        "kind": {"family": 0x33, "exact": 0x44}, "ahead": 0x55, "time_us": 0x66, "status": 200, "was_overtaken": true,
    });
    let report = serde_json::json!({
        "working": [[0x11, 0x22]],
        "samples": [[0x11, response]],
        "longest_wait": Duration::from_millis(70),
        "patience": Duration::from_secs(8),
        "has_lingering": true,
    });
    let message = PaceMessage {
        number: 0x99,
        pools: vec![("web".parse().unwrap(), serde_json::from_value(report).unwrap())],
    };
    vec![Sample::bytes("pace", message, PaceMessage::encode, PaceMessage::decode)]
}

fn others() -> Vec<Sample> {
    let nodes: [NodeId; 2] = ["web-1", "shop.eu_2"].map(|id| id.parse().unwrap());
    let part = SpeedMessage::Part {
        test: 0x11,
        number: 0x22,
        filler: vec![7, 8, 9],
    };
    vec![
        Sample::bytes(
            "hint",
            FailureHint::new(nodes.clone().into()).unwrap(),
            FailureHint::encode,
            FailureHint::decode,
        ),
        Sample::bytes(
            "silence_hint",
            SilenceHint::new(nodes.into()).unwrap(),
            SilenceHint::encode,
            SilenceHint::decode,
        ),
        Sample::bytes("speed/part", part, SpeedMessage::encode, SpeedMessage::decode),
        Sample::bytes(
            "speed/heard",
            SpeedMessage::Heard {
                test: 0x11,
                number: 0x22,
            },
            SpeedMessage::encode,
            SpeedMessage::decode,
        ),
    ]
}

#[test]
fn messages_are_encoded_like_in_released_versions() {
    let samples: Vec<Sample> = [hellos(), elections(), queries(), trunk_messages(), paces(), others()]
        .into_iter()
        .flatten()
        .collect();
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/wire/released"), &samples, &[]);
}
