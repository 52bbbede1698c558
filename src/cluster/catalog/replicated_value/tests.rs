use std::sync::Arc;

use evenkeel_core::model::{AdminState, NodeId, Revision};

use super::*;
use crate::catalog::managed::ManagedNode;
use crate::catalog::resource::PutMode;
use crate::catalog::{AppliedCatalog, CatalogSource, ResourceKind};

fn object(text: &str) -> JsonObject {
    json::parse_object(text.as_bytes()).unwrap()
}

pub(super) fn sample_body() -> CatalogBody {
    let desired = object(
        r#"{"pool":[{"name":"web","node":[{"id":"web-1","address":"10.0.0.1:80"},{"id":"web-2","address":"10.0.0.2:80"}]}]}"#,
    );
    CatalogBody::first(desired, &"ams".parse().unwrap(), 1_000)
}

pub(super) fn write(change: CatalogChange) -> CatalogWrite {
    CatalogWrite {
        change,
        text: Default::default(),
        edit: None,
        restored: None,
        sudo_user: None,
        if_match: None,
        id: "id-1".parse().unwrap(),
        by: Author::new("alice"),
        via: "fra".parse().unwrap(),
        at_ms: 2_000,
    }
}

fn node_name(id: &str) -> ResourceName {
    ResourceName {
        kind: ResourceKind::Node,
        id: id.to_owned(),
    }
}

pub(super) fn put_node(id: &str, content: &str) -> CatalogWrite {
    write(CatalogChange::Put {
        name: node_name(id),
        pool: None,
        content: object(content),
        mode: PutMode::Put,
    })
}

pub(super) fn apply_write(body: &CatalogBody, write: &CatalogWrite) -> CatalogBody {
    let revision = body.history.last().unwrap().revision + 1;
    match body.apply_write(write, revision).unwrap() {
        WriteEffect::Changed { body, bytes, .. } => {
            assert_eq!(
                CatalogBody::parse(&bytes).unwrap(),
                *body,
                "the encoded body is read unchanged"
            );
            *body
        }
        WriteEffect::Same { .. } => panic!("nothing changed by {write:?}"),
    }
}

fn admin_state(body: &CatalogBody, id: &str) -> AdminState {
    let resolved = body.resolve().unwrap();
    let found = resolved
        .catalog
        .nodes()
        .find(|(_, node)| node.id.as_str() == id)
        .map(|(_, node)| node.admin);
    found.unwrap()
}

#[test]
fn a_write_is_recorded_with_its_revision_author_and_peer() {
    let next = apply_write(&sample_body(), &put_node("web-1", r#"{"address":"10.0.0.9:80"}"#));
    let record = next.history.last().unwrap();
    assert_eq!(
        (record.revision, record.by.as_str(), record.via.as_str()),
        (2, "alice", "fra")
    );
    assert_eq!((record.what.as_str(), record.etag), ("put node \"web-1\"", next.etag()));
    assert_eq!(next.history.len(), 2);
}

#[test]
fn the_history_keeps_the_last_20_changes() {
    let mut body = sample_body();
    for weight in 1..=30 {
        body = apply_write(
            &body,
            &put_node("web-1", &format!(r#"{{"address":"10.0.0.1:80","weight":{weight}}}"#)),
        );
    }
    assert_eq!(body.history.len(), HISTORY_MAX);
    assert_eq!((body.history[0].revision, body.history[19].revision), (12, 31));
    assert_eq!(body.change_number_at(4), 4, "a repeated write gets its own number");
}

#[test]
fn drains_do_not_replace_earlier_catalogs_in_the_history() {
    let mut body = apply_write(&sample_body(), &put_node("web-1", r#"{"address":"10.0.0.9:80"}"#));
    let node = || "web-1".parse().unwrap();
    for _ in 0..15 {
        body = apply_write(
            &body,
            &write(CatalogChange::Drain {
                node: node(),
                timeout_ms: None,
            }),
        );
        body = apply_write(&body, &write(CatalogChange::Undrain { node: node() }));
    }
    let revisions: Vec<u64> = body.history.iter().map(|record| record.revision).collect();
    assert_eq!(revisions, [1, 2].into_iter().chain(15..=32).collect::<Vec<u64>>());
    assert_eq!(
        [2, 3, 9, 14, 15].map(|revision| body.change_number_at(revision)),
        [2, 3, 9, 14, 15]
    );
    // Other catalogs replace the drains first.
    for weight in 1..=12 {
        body = apply_write(
            &body,
            &put_node("web-1", &format!(r#"{{"address":"10.0.0.1:80","weight":{weight}}}"#)),
        );
    }
    let revisions: Vec<u64> = body.history.iter().map(|record| record.revision).collect();
    assert_eq!(revisions, [1, 2].into_iter().chain(27..=44).collect::<Vec<u64>>());
}

#[test]
fn change_numbers_have_no_gaps_and_continue_those_of_earlier_releases() {
    let numbers = |body: &CatalogBody| {
        body.history
            .iter()
            .map(CatalogHistoryEntry::change_number)
            .collect::<Vec<_>>()
    };
    let weight = |weight: u32| put_node("web-1", &format!(r#"{{"address":"10.0.0.1:80","weight":{weight}}}"#));
    let after =
        |body: &CatalogBody, write: &CatalogWrite, revision: u64| match body.apply_write(write, revision).unwrap() {
            WriteEffect::Changed { body, .. } => *body,
            WriteEffect::Same { .. } => panic!("nothing changed"),
        };
    // Alerts and plans used the revisions in between.
    let body = after(&after(&sample_body(), &weight(2), 5), &weight(3), 9);
    assert_eq!(numbers(&body), [1, 2, 3]);
    let applied = AppliedCatalog {
        source: CatalogSource::Committed {
            revision: Revision::new(11).unwrap(),
            etag: body.etag(),
            body: Arc::new(body.clone()),
        },
        catalog: Arc::default(),
        warnings: Arc::default(),
        behind: None,
    };
    let at = |revision: u64| applied.change_number_at(Revision::new(revision).unwrap()).get();
    assert_eq!([1, 4, 5, 8, 9, 11].map(at), [1, 1, 2, 2, 3, 3]);
    assert_eq!(applied.last_change_number().map(Revision::get), Some(3));

    let mut earlier = body;
    earlier.history.iter_mut().for_each(|record| record.number = None);
    assert_eq!(numbers(&after(&earlier, &weight(4), 30)), [1, 5, 9, 30]);
}

#[test]
fn a_write_of_the_current_state_changes_nothing() {
    let body = sample_body();
    let apply = write(CatalogChange::Apply {
        desired: body.desired.clone(),
    });
    assert!(matches!(body.apply_write(&apply, 2), Ok(WriteEffect::Same { .. })));
    assert!(matches!(
        body.apply_write(
            &write(CatalogChange::Undrain {
                node: "web-1".parse().unwrap()
            }),
            2
        ),
        Ok(WriteEffect::Same { .. })
    ));
    let drain = write(CatalogChange::Drain {
        node: "web-1".parse().unwrap(),
        timeout_ms: Some(5),
    });
    let drained = apply_write(&body, &drain);
    assert!(
        matches!(
            drained.apply_write(&CatalogWrite { at_ms: 9_999, ..drain }, 3),
            Ok(WriteEffect::Same { .. })
        ),
        "a later time is not a change"
    );
}

#[test]
fn a_drain_continues_when_users_apply_a_catalog() {
    let drained = apply_write(
        &sample_body(),
        &write(CatalogChange::Drain {
            node: "web-1".parse().unwrap(),
            timeout_ms: Some(30_000),
        }),
    );
    let timeout = Some(std::time::Duration::from_secs(30));
    let begun = Revision::new(2).unwrap();
    assert_eq!(admin_state(&drained, "web-1"), AdminState::Draining { begun, timeout });
    assert_eq!(admin_state(&drained, "web-2"), AdminState::Enabled);
    assert_eq!(
        drained.etag(),
        sample_body().etag(),
        "a drain does not change the desired state"
    );

    let mut desired = drained.desired.clone();
    resource::put_resource(
        &mut desired,
        &node_name("web-1"),
        None,
        object(r#"{"address":"10.0.0.1:80","weight":9}"#),
        PutMode::Put,
    )
    .unwrap();
    let applied = apply_write(&drained, &write(CatalogChange::Apply { desired }));
    assert_eq!(admin_state(&applied, "web-1"), AdminState::Draining { begun, timeout });
    let undrained = apply_write(
        &applied,
        &write(CatalogChange::Undrain {
            node: "web-1".parse().unwrap(),
        }),
    );
    assert_eq!(admin_state(&undrained, "web-1"), AdminState::Enabled);
}

#[test]
fn a_drain_keeps_its_revision_until_the_node_is_undrained() {
    let node = || "web-1".parse().unwrap();
    let drain = |body: &CatalogBody, ms| {
        apply_write(
            body,
            &write(CatalogChange::Drain {
                node: node(),
                timeout_ms: Some(ms),
            }),
        )
    };
    let drain_revision = |body: &CatalogBody| body.managed.nodes[&node()].drain_revision;
    let (first, longer) = (drain(&sample_body(), 5), drain(&drain(&sample_body(), 5), 9));
    assert_eq!((drain_revision(&first), drain_revision(&longer)), (Some(2), Some(2)));
    let undrained = apply_write(&longer, &write(CatalogChange::Undrain { node: node() }));
    assert_eq!(drain_revision(&drain(&undrained, 9)), Some(5));
}

#[test]
fn unknown_state_of_a_node_is_kept_by_drain_and_undrain() {
    let mut body = sample_body();
    let later = ManagedNode {
        other: object(r#"{"pinned":true}"#),
        ..ManagedNode::default()
    };
    body.managed.nodes.insert("web-1".parse().unwrap(), later.clone());
    let drained = apply_write(
        &body,
        &write(CatalogChange::Drain {
            node: "web-1".parse().unwrap(),
            timeout_ms: None,
        }),
    );
    assert_eq!(
        drained.managed.nodes[&"web-1".parse::<NodeId>().unwrap()].other,
        later.other
    );
    let undrained = apply_write(
        &drained,
        &write(CatalogChange::Undrain {
            node: "web-1".parse().unwrap(),
        }),
    );
    assert_eq!(undrained.managed, body.managed);
    // `Undrain` does not end a state that this version does not know.
    let unknown_state = ManagedNode {
        admin: Some("parked".to_owned()),
        ..later
    };
    body.managed.nodes.insert("web-2".parse().unwrap(), unknown_state);
    let result = body.apply_write(
        &write(CatalogChange::Undrain {
            node: "web-2".parse().unwrap(),
        }),
        2,
    );
    assert!(matches!(result, Ok(WriteEffect::Same { .. })));
}

#[test]
fn deleting_a_node_ends_its_drain() {
    let drained = apply_write(
        &sample_body(),
        &write(CatalogChange::Drain {
            node: "web-1".parse().unwrap(),
            timeout_ms: None,
        }),
    );
    let deleted = apply_write(
        &drained,
        &write(CatalogChange::Delete {
            name: node_name("web-1"),
        }),
    );
    assert!(deleted.managed.nodes.is_empty());
}

#[test]
fn a_conditional_write_fails_if_its_resource_has_changed() {
    let body = sample_body();
    let (_, web_1) = resource::find_resource(&body.desired, &node_name("web-1")).unwrap();
    let etag = Etag::of(web_1);
    let conditional = |if_match| CatalogWrite {
        if_match: Some(if_match),
        ..put_node("web-1", r#"{"address":"10.0.0.9:80"}"#)
    };
    let next = apply_write(&body, &conditional(etag));
    let error = next.apply_write(&conditional(etag), 3).unwrap_err();
    assert!(matches!(error, CatalogWriteError::Changed { etag: now } if now != etag.to_string()));
    // A change of another node is not a conflict.
    let changed = apply_write(&body, &put_node("web-2", r#"{"address":"10.0.0.8:80"}"#));
    apply_write(&changed, &conditional(etag));
    let apply = CatalogWrite {
        if_match: Some(body.etag()),
        ..write(CatalogChange::Apply {
            desired: JsonObject::new(),
        })
    };
    assert!(matches!(
        changed.apply_write(&apply, 3),
        Err(CatalogWriteError::Changed { .. })
    ));
    let delete_missing = CatalogWrite {
        if_match: Some(etag),
        ..write(CatalogChange::Delete {
            name: node_name("web-9"),
        })
    };
    assert_eq!(
        body.apply_write(&delete_missing, 2),
        Err(CatalogWriteError::Changed { etag: String::new() })
    );
}

#[test]
fn an_invalid_catalog_is_rejected_with_all_its_errors() {
    let body = sample_body();
    let invalid = object(
        r#"{"pool":[{"name":"web","strategi":"p2c","node":[{"id":"web-1","address":"nowhere"},{"id":"web-2","address":"b:1","weight":5000}]}]}"#,
    );
    let CatalogWriteError::Invalid { faults } = body
        .apply_write(&write(CatalogChange::Apply { desired: invalid }), 2)
        .unwrap_err()
    else {
        panic!("expected an invalid catalog")
    };
    let keys: Vec<&str> = faults.iter().map(|fault| fault.key.as_str()).collect();
    assert_eq!(faults.len(), 3, "{faults:?}");
    assert!(keys.contains(&r#"pool "web" node "web-1" address"#), "{keys:?}");
    assert!(
        faults
            .iter()
            .any(|fault| fault.hint.as_deref().is_some_and(|hint| hint.contains("strategy")))
    );
}

#[test]
fn unknown_keys_of_later_versions_are_kept_but_new_ones_are_rejected() {
    let mut body = sample_body();
    body.desired.insert("galaxy".into(), Value::from(7));
    body.other.insert("later".into(), Value::from("kept"));
    body.managed.other.insert("moons".into(), Value::from(1));
    assert!(body.resolve().is_ok());
    let next = apply_write(&body, &put_node("web-1", r#"{"address":"10.0.0.9:80"}"#));
    assert_eq!(
        (next.desired.get("galaxy"), next.other.get("later")),
        (Some(&Value::from(7)), Some(&Value::from("kept")))
    );
    assert_eq!(next.managed.other.get("moons"), Some(&Value::from(1)));
    let unknown = next
        .apply_write(&put_node("web-1", r#"{"address":"10.0.0.9:80","colour":"red"}"#), 3)
        .unwrap_err();
    assert!(matches!(unknown, CatalogWriteError::Invalid { faults } if faults.len() == 1));
}

#[test]
fn changes_of_missing_nodes_are_rejected() {
    let body = sample_body();
    for change in [
        CatalogChange::Drain {
            node: "web-9".parse().unwrap(),
            timeout_ms: None,
        },
        CatalogChange::Undrain {
            node: "web-9".parse().unwrap(),
        },
        CatalogChange::Delete {
            name: node_name("web-9"),
        },
    ] {
        let error = body.apply_write(&write(change), 2).unwrap_err();
        assert!(
            matches!(&error, CatalogWriteError::NotFound { message } if message.contains("web-9")),
            "{error:?}"
        );
    }
}

#[test]
fn author_names_are_short_and_have_no_control_characters() {
    assert_eq!(Author::new(" alice\r\nX: y\0 ").as_str(), "alice??X: y?");
    assert!(Author::new(&"ü".repeat(100)).as_str().len() <= evenkeel_core::model::bounds::AUTHOR_BYTES_MAX);
}

#[test]
fn only_the_new_unknown_key_is_reported_among_many_kept_ones() {
    let node =
        |number: usize, more_keys: &str| format!(r#"{{"id":"n-{number}","address":"10.0.0.1:{number}"{more_keys}}}"#);
    let nodes: Vec<String> = (1..=1_200).map(|number| node(number, r#","zone":"x""#)).collect();
    let desired = object(&format!(
        r#"{{"pool":[{{"name":"web","node":[{}]}}]}}"#,
        nodes.join(",")
    ));
    let body = CatalogBody::first(desired, &"ams".parse().unwrap(), 1_000);
    let next = apply_write(&body, &put_node("n-1", &node(1, "")));
    assert_eq!(next.check(&next.desired).unwrap().unknown.len(), 1_199);
    let error = next
        .apply_write(&put_node("n-1200", &node(1_200, r#","wieght":3"#)), 3)
        .unwrap_err();
    let CatalogWriteError::Invalid { faults } = error else {
        panic!("{error:?}")
    };
    assert_eq!(faults.len(), 1, "{faults:?}");
    assert!(faults[0].key.ends_with("node \"n-1200\" wieght"), "{faults:?}");
}

#[test]
fn a_change_of_a_nearly_full_catalog_returns_a_warning() {
    let warnings = |routes: usize| -> Vec<String> {
        let text = "x".repeat(65_000);
        let mut desired = sample_body().desired;
        let route = |number| serde_json::json!({"name": format!("r{number}"), "then": {"answer": {"body": &text}}});
        desired.insert("route".to_owned(), (0..routes).map(route).collect());
        match sample_body()
            .apply_write(&write(CatalogChange::Apply { desired }), 2)
            .unwrap()
        {
            WriteEffect::Changed { warnings, .. } => warnings.iter().map(ToString::to_string).collect(),
            WriteEffect::Same { .. } => panic!("nothing changed"),
        }
    };
    assert_eq!(warnings(10), [""; 0]);
    let found = warnings(60);
    let is_expected = |text: &String| text.starts_with("the catalog: it has 93 % of its maximum size. When it is full");
    assert!(found.len() == 1 && is_expected(&found[0]), "{found:?}");
}

fn make_home_private() -> CatalogWrite {
    write(CatalogChange::PrivateRegion("home".parse().unwrap()))
}

fn apply_document(body: &CatalogBody, text: &str) -> CatalogBody {
    apply_write(body, &write(CatalogChange::Apply { desired: object(text) }))
}

fn is_home_private(body: &CatalogBody) -> bool {
    body.resolve().unwrap().catalog.is_private(&"home".parse().unwrap())
}

#[test]
fn the_region_of_a_joined_machine_is_private_until_a_catalog_says_otherwise() {
    let mut body = apply_write(&sample_body(), &make_home_private());
    assert!(is_home_private(&body));
    assert_eq!(body.etag(), sample_body().etag(), "a followed file still matches");
    assert_eq!(body.history[1].what, "make region \"home\" private");
    assert!(matches!(
        body.apply_write(&make_home_private(), 3),
        Ok(WriteEffect::Same { .. })
    ));

    for (document, expected) in [
        ("{}", true),
        (r#"{"region":[{"name":"home","prefer":["eu"]}]}"#, true),
        (r#"{"region":[{"name":"home","private":true}]}"#, true),
        ("{}", true),
        (r#"{"region":[{"name":"home","private":false}]}"#, false),
        ("{}", false),
    ] {
        body = apply_document(&body, document);
        assert_eq!(is_home_private(&body), expected, "{document}");
    }
    assert!(body.managed.private_regions.is_empty());
}

#[test]
fn a_region_that_was_private_before_a_join_stays_so_without_its_section() {
    let written = apply_document(&sample_body(), r#"{"region":[{"name":"home","private":true}]}"#);
    assert!(!is_home_private(&apply_document(&written, "{}")));

    let joined = apply_write(&written, &make_home_private());
    assert!(is_home_private(&apply_document(&joined, "{}")));
}

#[test]
fn a_rollback_makes_the_region_of_a_joined_machine_private_again() {
    let private = apply_write(&sample_body(), &make_home_private());
    let public = apply_document(&private, r#"{"region":[{"name":"home","private":false}]}"#);
    let rollback = write(CatalogChange::Rollback {
        revision: 2,
        desired: private.desired,
    });
    assert!(is_home_private(&apply_write(&public, &rollback)));
}

#[test]
fn a_public_region_is_not_made_private() {
    for document in [
        r#"{"region":[{"name":"home"}]}"#,
        r#"{"region":[{"name":"home","private":false}]}"#,
        r#"{"pool":[{"name":"web","node":[{"id":"web-1","address":"10.0.0.1:80","region":"home"}]}]}"#,
    ] {
        let body = apply_document(&sample_body(), document);
        let error = body.apply_write(&make_home_private(), 3).unwrap_err().to_string();
        assert!(
            error.starts_with("region \"home\" exists and is not private"),
            "{error}"
        );
    }
}
