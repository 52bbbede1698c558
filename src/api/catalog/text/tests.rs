//! Edits of catalogs that others have changed too.

use evenkeel_cluster::catalog::{
    CatalogBody, CatalogChange, CatalogText, CatalogWrite, JsonObject, PutMode, ResourceKind, ResourceName, TextChange,
    WriteEffect, find_resource, list_resources,
};
use evenkeel_core::settings::CatalogLevel;
use serde_json::{Value, json};

use super::plan::{ConflictCause, EditPlan, StoredCatalog};
use super::store::PreparedText;
use crate::config::catalog_text;

const SITE: &str = "[[site]]\nhost = 'a.test'\nhttps = false\nnodes = ['10.0.0.1:80', '10.0.0.2:80']\n";
const SITE_NODE: &str = "a.test-10.0.0.1-80";
const WEB: &str = "[[pool]]\nname = 'web'\nretries = 1\n[[pool.node]]\nid = 'web-1'\naddress = '10.0.1.1:80'\n";
const SPARE: &str = "[[pool]]\nname = 'spare'\n";

/// A catalog that takes writes as the leader does.
#[derive(Clone, Default)]
pub(super) struct EditedCatalog(pub(super) CatalogBody);

impl EditedCatalog {
    pub(super) fn new(text: &str) -> Self {
        let mut catalog = Self::default();
        catalog.apply(expand(text), text);
        catalog
    }

    pub(super) fn write(&mut self, change: &CatalogChange, text: TextChange) {
        let fields = json!({ "change": change, "id": "write-1", "by": "ada", "via": "ams-1", "at_ms": 0 });
        let mut write: CatalogWrite = serde_json::from_value(fields).unwrap();
        write.text = text;

        let revision = self.0.history.last().map_or(1, |last| last.revision + 1);
        if let WriteEffect::Changed { body, .. } = self.0.apply_write(&write, revision).unwrap() {
            self.0 = *body;
        }
    }

    pub(super) fn apply(&mut self, desired: JsonObject, text: &str) {
        self.write(&CatalogChange::Apply { desired }, PreparedText::from_file(text).change);
    }

    /// Sets keys of a resource, as a program does with `GET` and `PUT`.
    pub(super) fn put(&mut self, kind: ResourceKind, id: &str, pool: Option<&str>, keys: &Value) {
        let name = ResourceName {
            kind,
            id: id.to_owned(),
        };
        let existing = find_resource(&self.0.desired, &name);
        let mut content = existing.map(|(_, content)| content.clone()).unwrap_or_default();
        content.extend(keys.as_object().unwrap().clone());

        let change = CatalogChange::Put {
            name,
            pool: pool.map(str::to_owned),
            content,
            mode: PutMode::Put,
        };
        self.write(&change, TextChange::Keep);
    }

    pub(super) fn delete(&mut self, kind: ResourceKind, id: &str) {
        let name = ResourceName {
            kind,
            id: id.to_owned(),
        };
        self.write(&CatalogChange::Delete { name }, TextChange::Keep);
    }

    pub(super) fn text(&self) -> Option<String> {
        self.0.text.as_ref().and_then(CatalogText::read)
    }

    pub(super) fn with_text<'c>(&'c self, text: Option<&'c str>) -> StoredCatalog<'c> {
        StoredCatalog {
            desired: &self.0.desired,
            text,
            level: CatalogLevel::OWN,
        }
    }

    pub(super) fn plan(&self, base: &str, source: &str) -> EditPlan {
        self.with_text(self.text().as_deref()).plan_edit(base, source).unwrap()
    }
}

pub(super) fn expand(text: &str) -> JsonObject {
    catalog_text::read("text", text).unwrap().desired
}

fn conflict_keys(plan: &EditPlan) -> Vec<&str> {
    plan.conflicts.iter().map(|conflict| conflict.key.as_str()).collect()
}

fn ids(desired: &JsonObject, kind: ResourceKind) -> Vec<&str> {
    list_resources(desired, kind).into_iter().map(|(id, ..)| id).collect()
}

fn routes(names: &str) -> String {
    let mut text = String::new();
    for name in names.chars() {
        text += &format!("[[route]]\nname = '{name}'\nwhen.host = '{name}.test'\nthen.refuse = 404\n");
    }
    text
}

#[test]
fn the_same_key_is_a_conflict_unless_both_agree_and_its_id_follows_the_other_value() {
    let mut catalog = EditedCatalog::new(WEB);
    let source = WEB.replace("retries = 1", "retries = 2");
    let [first, second, agreeing] = [0, 3, 2].map(|retries| {
        catalog.put(ResourceKind::Pool, "web", None, &json!({ "retries": retries }));
        catalog.plan(WEB, &source)
    });

    assert_eq!(conflict_keys(&first), ["pool \"web\" retries"]);
    assert_eq!(first.conflicts[0].yours.as_deref(), Some("2"));
    assert_eq!(first.conflicts[0].theirs.as_deref(), Some("0"));
    assert_eq!(first.desired, expand(&source));
    assert_ne!(first.conflicts[0].id, second.conflicts[0].id);
    assert!(agreeing.conflicts.is_empty());
}

#[test]
fn renaming_a_site_conflicts_with_a_weight_and_with_a_deleted_node() {
    let mut catalog = EditedCatalog::new(SITE);
    catalog.put(ResourceKind::Node, SITE_NODE, None, &json!({ "weight": 5 }));
    catalog.delete(ResourceKind::Node, "a.test-10.0.0.2-80");

    let plan = catalog.plan(SITE, &SITE.replace("a.test", "b.test"));

    assert_eq!(
        conflict_keys(&plan),
        ["node \"a.test-10.0.0.1-80\"", "node \"a.test-10.0.0.2-80\""]
    );
    let ConflictCause::Item(cause) = &plan.conflicts[0].cause else {
        panic!("the API has made the change")
    };
    assert_eq!(cause.to_string(), "node \"a.test-10.0.0.1-80\" weight");
}

#[test]
fn a_deleted_route_returns_under_a_new_name_only_through_a_conflict() {
    let base = SITE.replace("'a.test'", "['a.test', 'www.a.test']") + "rate_limit = { rate = '5/s', count = 'peer' }\n";
    let swapped = base.replace("'a.test', 'www.a.test'", "'www.a.test', 'a.test'");
    let renamed = base.replace("a.test", "b.test");

    for (deleted, source, new_name) in [
        ("a.test", &swapped, "www.a.test"),
        ("a.test__rate_limit", &swapped, "www.a.test__rate_limit"),
        ("a.test__rate_limit", &renamed, "b.test__rate_limit"),
    ] {
        let mut catalog = EditedCatalog::new(&base);
        catalog.delete(ResourceKind::Route, deleted);

        let plan = catalog.plan(&base, source);
        assert_eq!(conflict_keys(&plan), [format!("route {deleted:?}")]);
        assert_eq!(
            plan.conflicts[0].yours,
            Some(format!("brings it back as route {new_name:?}"))
        );

        // Another site in its place has nothing to do with the deleted route.
        let other = SITE.replace("a.test", "c.test");
        assert!(catalog.plan(&base, &other).conflicts.is_empty());
    }
}

#[test]
fn a_moved_node_gets_its_edit_in_its_new_pool_and_protects_that_pool() {
    let base = format!("{WEB}{SPARE}");
    let mut catalog = EditedCatalog::new(&base);
    catalog.put(ResourceKind::Node, "web-1", Some("spare"), &json!({}));

    let plan = catalog.plan(&base, &base.replace(":80", ":81"));
    let spare = json!({ "name": "spare", "node": [{ "id": "web-1", "address": "10.0.1.1:81" }] });
    assert!(plan.conflicts.is_empty());
    assert_eq!(plan.desired["pool"], json!([{ "name": "web", "retries": 1 }, spare]));

    let plan = catalog.plan(&base, WEB);
    assert_eq!(conflict_keys(&plan), ["node \"web-1\""]);
    assert_eq!(plan.desired, expand(WEB));
}

#[test]
fn a_deleted_pool_returns_only_through_a_conflict() {
    let base = format!("{SPARE}{WEB}");
    let mut catalog = EditedCatalog::new(&base);
    catalog.delete(ResourceKind::Pool, "web");
    assert_eq!(catalog.plan(&base, &format!("# Ours\n{base}")).desired, expand(SPARE));

    for changed_line in ["retries = 2", "retries = 1\nnodes = ['10.0.1.2:80']"] {
        let source = base.replace("retries = 1", changed_line);
        let plan = catalog.plan(&base, &source);
        assert_eq!(conflict_keys(&plan), ["pool \"web\""]);
        assert_eq!(plan.desired, expand(&source));
    }
}

#[test]
fn the_order_of_routes_is_merged() {
    let base = routes("abc");
    for (current, edited, expected, conflicts) in [
        ("abcx", "cab", "cabx", 0),
        ("axbc", "nabc", "naxbc", 0),
        ("bac", "abnc", "banc", 0),
        ("bac", "bac", "bac", 0),
        ("bac", "acb", "acb", 1),
    ] {
        let catalog = EditedCatalog::new(&routes(current));
        let plan = catalog
            .with_text(Some(&base))
            .plan_edit(&base, &routes(edited))
            .unwrap();
        assert_eq!(ids(&plan.desired, ResourceKind::Route).concat(), expected);
        assert_eq!(plan.conflicts.len(), conflicts, "{current} and {edited}");
    }
}

#[test]
fn shared_items_are_merged_by_name_and_conflicts_show_no_secrets() {
    let hook = |name: &str, path: &str| format!("[[shared.webhook]]\nname = '{name}'\nurl = 'https://c.test/{path}'\n");
    let base = hook("ops", "old");
    let catalog = EditedCatalog::new(&(hook("dev", "new") + &hook("ops", "theirs")));

    let plan = catalog
        .with_text(Some(&base))
        .plan_edit(&base, &hook("ops", "ours"))
        .unwrap();

    assert_eq!(plan.desired, expand(&(hook("ops", "ours") + &hook("dev", "new"))));
    assert_eq!(conflict_keys(&plan), ["shared.webhook \"ops\" url"]);
    assert_eq!(plan.conflicts[0].yours, plan.conflicts[0].theirs);
}

#[test]
fn a_value_that_the_long_form_has_shown_can_be_removed() {
    let mut catalog = EditedCatalog::new(WEB);
    let source = catalog.with_text(None).source().unwrap();
    catalog.put(ResourceKind::Node, "web-1", None, &json!({ "weight": 5 }));
    let base = catalog.with_text(None).source().unwrap();

    let plan = catalog.with_text(None).plan_edit(&base, &source).unwrap();
    assert!(plan.conflicts.is_empty());
    assert_eq!(plan.desired, expand(WEB));

    // Meanwhile, somebody has stored a text that lacks the weight.
    let plan = catalog.with_text(Some(&source)).plan_edit(&base, &source).unwrap();
    assert_eq!(conflict_keys(&plan), ["node \"web-1\" weight"]);
    assert_eq!(plan.desired, expand(WEB));
}

#[test]
fn an_edit_takes_effect_after_its_text_was_removed() {
    let mut catalog = EditedCatalog::default();
    catalog.apply(expand(&format!("{WEB}{SPARE}{SITE}")), "");

    let plan = catalog.plan(&format!("{WEB}{SITE}"), WEB);

    assert!(plan.conflicts.is_empty());
    assert_eq!(plan.desired, expand(&format!("{WEB}{SPARE}")));
}

#[test]
fn the_repair_of_an_unreadable_text_is_a_conflict_if_it_changes_the_catalog() {
    let catalog = EditedCatalog::new(SITE);
    let unreadable = format!("{SITE}later = true\n");
    let stored = catalog.with_text(Some(&unreadable));

    assert!(stored.plan_edit(&unreadable, SITE).unwrap().conflicts.is_empty());
    assert_eq!(
        conflict_keys(&stored.plan_edit(&unreadable, WEB).unwrap()),
        ["the whole catalog"]
    );
}

#[test]
fn an_empty_catalog_and_duplicates_are_errors() {
    let mut catalog = EditedCatalog::new(WEB);
    catalog.put(ResourceKind::Node, "web-1", None, &json!({ "weight": 5 }));

    for source in ["", "# Nothing\n", "pool = []\n[shared]\n"] {
        let errors = catalog.with_text(Some(WEB)).plan_edit(WEB, source).err().unwrap();
        assert_eq!(errors.faults[0].wrong, "the edit would leave it empty");
    }
    assert!(catalog.0.check(&catalog.plan(WEB, &WEB.repeat(2)).desired).is_err());
}

#[test]
fn a_change_of_the_api_hides_no_error_of_a_site() {
    let mut catalog = EditedCatalog::new(WEB);
    let source = format!("{WEB}[[site]]\nhost = 'a.test'\nhttps = false\npool = 'spare'\n");
    assert!(catalog.0.check(&catalog.plan(WEB, &source).desired).is_err());

    catalog.put(ResourceKind::Pool, "spare", None, &json!({}));
    assert!(catalog.with_text(Some(WEB)).plan_edit(WEB, &source).is_err());
}

#[test]
fn sections_outside_the_catalog_are_never_stored() {
    let foreign = "[cluster]\nkey = 'secret'\n";
    let mut catalog = EditedCatalog::default();

    catalog.apply(expand(WEB), &format!("{WEB}{foreign}"));
    assert_eq!(catalog.text().as_deref(), Some(WEB));

    catalog.apply(expand(WEB), foreign);
    assert_eq!(catalog.text(), None);
}

#[test]
fn an_edit_keeps_the_meaning_of_a_stored_limit_unless_it_writes_the_count() {
    let base = format!("{SITE}rate_limit.rate = '7/m'\n");
    let catalog = EditedCatalog::new(&base);
    let count_after = |line: &str, key: &str| {
        let plan = catalog.plan(&base, &format!("{base}{line}\n"));
        assert!(plan.conflicts.is_empty(), "{line}");
        let routes = list_resources(&plan.desired, ResourceKind::Route);
        let limit = routes.iter().find_map(|(_, _, route)| route["then"].get(key));
        limit.unwrap()["count"].clone()
    };

    assert_eq!(count_after("rate_limit.burst = 4", "rate_limit"), Value::Null);
    assert_eq!(count_after("rate_limit.count = 'cluster'", "rate_limit"), "cluster");
    assert_eq!(count_after("connection_limit.max = 4", "connection_limit"), "cluster");
}
