//! Checks that the catalog and its writes keep the format of released versions.

use evenkeel_core::model::{PeerId, ShiftKind};
use evenkeel_testing::{Rewrite, Sample, check, rewrite};

use super::{
    Author, CatalogBody, CatalogChange, CatalogWrite, ChangeElectorsError, Etag, ManagedAlerts, ShiftChange,
    WriteOutcome, encode_canonical, parse_object,
};

#[test]
fn released_catalogs_and_writes_keep_their_keys() {
    // The ETag of a document appears in file names and in `If-Match`.
    let document = parse_object(br#"{"pool":[{"name":"web","weight":1.50,"a":null}],"node":[]}"#).unwrap();
    let shift = ShiftChange::Begin {
        region: "eu-west".parse().unwrap(),
        kind: ShiftKind::Operator,
        to: Some("us".parse().unwrap()),
        stays_percent: 10,
        duration_ms: Some(60_000),
        why: "maintenance".to_owned(),
    };
    let write = CatalogWrite {
        change: CatalogChange::Shift(shift),
        text: Default::default(),
        edit: None,
        restored: None,
        sudo_user: None,
        if_match: None,
        id: "key-1".parse().unwrap(),
        by: Author::new("ada"),
        via: "ams-1".parse().unwrap(),
        at_ms: 1_795_277_804_495,
    };
    let samples = [
        Sample::computed("etag", Etag::of(&document)),
        Sample::computed("canonical", String::from_utf8(encode_canonical(&document)).unwrap()),
        Sample::json("write/shift/begin", write),
    ];
    let json: &[(&str, Rewrite)] = &[
        ("alerts", rewrite::<ManagedAlerts>),
        ("body", rewrite::<CatalogBody>),
        ("write", rewrite::<CatalogWrite>),
        ("outcome", rewrite::<WriteOutcome>),
        ("electors", rewrite::<Result<Vec<PeerId>, ChangeElectorsError>>),
    ];
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/catalog/released"), &samples, json);
}
