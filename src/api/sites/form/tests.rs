//! The edits that forms make in a text.

use evenkeel_core::model::Catalog;
use toml::Table;

use super::draft::{DraftKind, DraftTexts, OwnAccess, SiteDraft};
use super::fields::SiteField::{self, Check, Hosts, Limit, Nodes, Users};
use super::markup::reword_for_fields;
use crate::api::dashboard::PageError;
use crate::config::catalog_text::{read, site_keys};

const TEXT: &str = r#"[[site]]
host = "lb.test"
https = true
login.users = "*"
dashboard = { admins = "ada", edit = true }

# The shop
[[site]]
host = 'shop.test'
nodes = ['10.0.0.1:80']   # old rack
health = { type = 'http', path = "/up", interval = "1s" }
rate_limit = { rate = "5/s", burst = 9 }
"#;

fn catalog() -> Catalog {
    Catalog::new(Vec::new()).unwrap()
}

fn fill(kind: DraftKind, values: &[(SiteField, &str)]) -> SiteDraft {
    let mut draft = SiteDraft::open(kind, TEXT, &catalog()).unwrap();
    for (field, value) in values {
        let input = draft.fields.iter_mut().find(|input| input.field == *field).unwrap();
        input.typed = field.normalize(value);
    }
    draft
}

fn change(site: &str, field: SiteField, value: &str) -> SiteDraft {
    fill(DraftKind::Change(site.to_owned()), &[(field, value)])
}

fn apply(draft: &SiteDraft, text: &str) -> Result<Option<DraftTexts>, String> {
    let own = OwnAccess {
        host: "LB.test".to_owned(),
        user: "ada".to_owned(),
    };
    draft.apply(text, &catalog(), &own).map_err(|error| error.message)
}

fn edited(draft: &SiteDraft) -> String {
    apply(draft, TEXT).unwrap().unwrap().edited
}

#[test]
fn only_changed_fields_are_written_and_the_base_has_what_the_user_saw() {
    let other_field = TEXT.replace("5/s", "6/s");
    let both_fields = other_field.replace("/up", "/theirs");

    for stored in [&other_field, &both_fields] {
        let texts = apply(&change("shop.test", Check, "/mine"), stored).unwrap().unwrap();
        assert_eq!(texts.base, other_field);
        assert_eq!(texts.edited, other_field.replace("/up", "/mine"));
    }
}

#[test]
fn an_emptied_check_keeps_its_other_keys() {
    let keys = site_keys(&edited(&change("shop.test", Check, "")), "shop.test").unwrap();
    assert_eq!(
        keys["health"].as_table(),
        Some(&"interval = '1s'".parse::<Table>().unwrap())
    );
}

#[test]
fn a_form_that_is_sent_again_has_no_effect() {
    for draft in [
        fill(
            DraftKind::Add,
            &[(Hosts, "New.test, b.test"), (Nodes, "10.0.0.2:80\r\n"), (Check, "/")],
        ),
        change("shop.test", Limit, ""),
        change("shop.test", Hosts, "store.test"),
        fill(DraftKind::Remove("shop.test".to_owned()), &[]),
    ] {
        assert!(apply(&draft, &edited(&draft)).unwrap().is_none());
    }
}

#[test]
fn typed_toml_stays_one_value() {
    let typed = "shop.test \"]'''\"\"\" }\\\n[[site]]\nhost = \"x\" # <b>";
    for field in [Hosts, Nodes, Check, Users, Limit] {
        let document: Table = edited(&change("shop.test", field, typed)).parse().unwrap();
        let sites = document["site"].as_array().unwrap();
        assert_eq!(sites.len(), 2);
        assert_eq!(
            field.read(sites[1].as_table().unwrap(), false),
            Some(field.normalize(typed))
        );
    }
}

#[test]
fn values_that_would_not_survive_the_form_get_no_field() {
    for (field, keys) in [
        (Nodes, "pool = 'web'"),
        (Nodes, "nodes.eu = ['10.0.0.1:80']"),
        (Check, "files = '/srv'"),
        (Check, "health = [{ type = 'http' }]"),
        (Check, "health.type = 'grpc'"),
        (Check, "health.expect = 'OK'"),
        (Users, "login = { oidc = 'id', users = 'ada' }"),
        (Users, "login.users = 'a,b'"),
        (Limit, "rate_limit = false"),
    ] {
        assert_eq!(field.read(&keys.parse().unwrap(), false), None, "{keys}");
    }
}

#[test]
fn admins_cannot_lock_themselves_out() {
    for draft in [
        fill(DraftKind::Remove("lb.test".to_owned()), &[]),
        change("lb.test", Hosts, "other.test"),
        change("lb.test", Users, "bob"),
        change("shop.test", Hosts, "shop.test lb.test"),
    ] {
        let error = apply(&draft, TEXT).err().unwrap();
        assert_eq!(error, "This change would lock you out of the dashboard");
    }
    let error = apply(&change("lb.test", Limit, "1/h"), TEXT).err().unwrap();
    assert_eq!(error, "A rate limit could lock you out of the dashboard");

    assert!(apply(&change("lb.test", Users, "a* bob"), TEXT).is_ok());
    assert!(apply(&change("lb.test", Hosts, "lb.test other.test"), TEXT).is_ok());
}

#[test]
fn errors_name_the_field_and_its_correction() {
    let reword = |text: &str| {
        let errors = read("text", text).err().unwrap();
        reword_for_fields(&PageError::bad_request(&errors.to_string(), ""))
    };

    for (field, typed, message, hint) in [
        (Hosts, "x.test:8443", "Hosts: ", "without a scheme, a port"),
        (Nodes, "10.0.0.1:x", "Nodes: ", "with a port"),
        (Users, "ada", "Login: passwords", "Switch on \"HTTPS\""),
        (Limit, "fast", "Rate limit: ", "50/s"),
    ] {
        let error = reword(&edited(&change("shop.test", field, typed))).unwrap();
        assert!(
            error.message.starts_with(message) && error.hint.contains(hint),
            "{error:?}"
        );
    }
    assert!(reword(&format!("{TEXT}max_body = 'much'\n")).is_none());
}
