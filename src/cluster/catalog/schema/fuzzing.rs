//! Fuzz target for the schema of the catalog, used by `crate::fuzzing`.

use super::{UnknownKeys, read_catalog};

/// Reads JSON as a catalog. The result must be a catalog or a list of errors, and a catalog that users may write must
/// also be valid when the cluster has committed it.
pub(crate) fn fuzz_catalog(bytes: &[u8]) {
    let Ok(desired) = serde_json::from_slice(bytes) else {
        return;
    };
    let from_peer = read_catalog(&desired, UnknownKeys::Kept).map(|read| read.catalog);
    let from_user = read_catalog(&desired, UnknownKeys::Refused).map(|read| read.catalog);
    for errors in [from_peer.as_ref().err(), from_user.as_ref().err()]
        .into_iter()
        .flatten()
    {
        assert!(errors.count() > 0, "a rejected catalog has at least one error");
    }
    if from_user.is_ok() {
        assert_eq!(from_peer, from_user);
    }
}

pub(crate) fn seed_catalogs() -> Vec<Vec<u8>> {
    let full_catalog = r#"{"pool": [{"name": "web", "strategy": "p2c", "health": {"type": "http", "interval": "2s"}, "sticky": {"by": "cookie"},
        "node": [{"id": "web-1", "address": "10.0.0.1:80", "weight": 3}]}],
        "region": [{"name": "eu", "prefer": ["us"], "capacity": "1000/s", "weight": 1.5}],
        "server": [{"id": "s", "region": "eu", "address": "[::1]:1", "labels": {"rack": "7"}}],
        "route": [{"name": "r", "priority": 1, "when": {"path": ["/a/*"], "host": "*.example.com"}, "then": {"pool": "web"}}]}"#;
    vec![
        full_catalog.as_bytes().to_vec(),
        full_catalog.replace(r#""sticky": {"by": "cookie"},"#, "").into_bytes(),
        b"{}".to_vec(),
    ]
}
