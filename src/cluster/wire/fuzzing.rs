//! Fuzzing targets and sample messages for the decoders of this folder, which `crate::fuzzing` uses.

use evenkeel_core::model::ClusterId;

use super::election::{ElectionMessage, samples};
use super::{
    AdvertisedAddress, FailureHint, Hello, HelloResponse, Query, QueryResponse, RejectReason, SilenceHint,
    SoftwareVersion, SpeedMessage, query, speed as parts,
};

pub(crate) fn fuzz_hello(bytes: &[u8]) {
    if let Ok(hello) = Hello::decode(bytes) {
        assert_eq!(
            Hello::decode(&hello.encode().expect("a decoded message can be encoded")),
            Ok(hello)
        );
    }
}

pub(crate) fn seed_hellos() -> Vec<Vec<u8>> {
    vec![sample_hello().encode().expect("the sample can be encoded")]
}

pub(crate) fn fuzz_hello_answer(bytes: &[u8]) {
    if let Ok(response) = HelloResponse::decode(bytes) {
        assert_eq!(
            HelloResponse::decode(&response.encode().expect("a decoded message can be encoded")),
            Ok(response)
        );
    }
}

pub(crate) fn seed_hello_answers() -> Vec<Vec<u8>> {
    let refused = HelloResponse::Refused {
        reason: RejectReason::IdTaken,
        by: sample_hello().id,
    };
    [HelloResponse::Welcome(sample_hello()), refused]
        .map(|response| response.encode().expect("the sample can be encoded"))
        .into()
}

pub(crate) fn fuzz_hint(bytes: &[u8]) {
    if let Ok(hint) = FailureHint::decode(bytes) {
        assert_eq!(
            FailureHint::decode(&hint.encode().expect("a decoded message can be encoded")),
            Ok(hint)
        );
    }
    if let Ok(hint) = SilenceHint::decode(bytes) {
        assert_eq!(
            SilenceHint::decode(&hint.encode().expect("a decoded message can be encoded")),
            Ok(hint)
        );
    }
}

pub(crate) fn seed_hints() -> Vec<Vec<u8>> {
    let nodes = ["web-1", "a.b_c", "9"].map(|id| id.parse().expect("a valid id"));
    vec![
        FailureHint::new(nodes.clone().into())
            .expect("a hint may have three nodes")
            .encode()
            .expect("the sample can be encoded"),
        SilenceHint::new(nodes.into())
            .expect("a hint may have three nodes")
            .encode()
            .expect("the sample can be encoded"),
    ]
}

pub(crate) fn fuzz_election(bytes: &[u8]) {
    if let Ok(message) = ElectionMessage::decode(bytes) {
        assert_eq!(
            ElectionMessage::decode(&message.encode().expect("a decoded message can be encoded")),
            Ok(message)
        );
    }
}

pub(crate) fn seed_elections() -> Vec<Vec<u8>> {
    samples::all()
        .iter()
        .map(|message| message.encode().expect("the sample can be encoded"))
        .collect()
}

pub(crate) fn fuzz_query(bytes: &[u8]) {
    if let Ok(query) = Query::decode(bytes) {
        assert_eq!(
            Query::decode(&query.encode().expect("a decoded message can be encoded")),
            Ok(query)
        );
    }
}

pub(crate) fn seed_queries() -> Vec<Vec<u8>> {
    query::samples::queries()
        .iter()
        .map(|query| query.encode().expect("the sample can be encoded"))
        .collect()
}

pub(crate) fn fuzz_query_answer(bytes: &[u8]) {
    if let Ok(response) = QueryResponse::decode(bytes) {
        assert_eq!(
            QueryResponse::decode(&response.encode().expect("a decoded message can be encoded")),
            Ok(response)
        );
    }
}

pub(crate) fn seed_query_answers() -> Vec<Vec<u8>> {
    query::samples::answers()
        .iter()
        .map(|response| response.encode().expect("the sample can be encoded"))
        .collect()
}

pub(crate) fn fuzz_speed(bytes: &[u8]) {
    if let Ok(message) = super::PaceMessage::decode(bytes) {
        assert_eq!(
            super::PaceMessage::decode(&message.encode().expect("a decoded message can be encoded")),
            Ok(message)
        );
    }
    if let Ok(message) = SpeedMessage::decode(bytes) {
        assert_eq!(
            SpeedMessage::decode(&message.encode().expect("a decoded message can be encoded")),
            Ok(message)
        );
    }
}

pub(crate) fn seed_speeds() -> Vec<Vec<u8>> {
    parts::samples::messages()
        .iter()
        .map(|message| message.encode().expect("the sample can be encoded"))
        .collect()
}

fn sample_hello() -> Hello {
    Hello {
        cluster: "prod".parse().expect("a valid name"),
        id: "ams-1".parse().expect("a valid id"),
        region: "eu-west".parse().expect("a valid name"),
        incarnation: 1_795_277_804_495,
        advertised: AdvertisedAddress::new(([10, 0, 0, 1], 7_940).into()).expect("the address can be dialed"),
        cluster_id: Some(ClusterId([7; 16])),
        software: SoftwareVersion::own(),
    }
}
