//! The catalog for users who may not read the passwords in it.
//!
//! The ETag of the catalog is a hash of everything in it. Whoever knows it can test guesses of a password, so these
//! users get the ETag of what they see instead. Ids of events about the catalog end with its ETag, and are shortened.

use std::borrow::Cow;

use evenkeel_cluster::catalog::{
    AppliedCatalog, CatalogChange, CatalogWriteError, Etag, JsonObject, KINDS_WITH_SECRETS, find_etag, hide_secrets,
};
use evenkeel_control::history::{HistoryPage, TimelineEvent, TimelinePosition};

use crate::api::access::Caller;

/// Returns the desired state of a catalog, without passwords unless the caller may see them.
pub(crate) fn visible_catalog<'d>(caller: Option<&Caller>, desired: &'d JsonObject) -> Cow<'d, JsonObject> {
    if Caller::can_see_secrets(caller) {
        Cow::Borrowed(desired)
    } else {
        Cow::Owned(hide_secrets(desired))
    }
}

/// Returns the ETag of the whole catalog for users who may not read passwords.
pub(crate) fn visible_etag(applied: &AppliedCatalog) -> Etag {
    Etag::of(&hide_secrets(applied.desired()))
}

/// Translates the ETag that the author of a change has `sent` into the ETag that the leader has to check.
///
/// Users who may not read secrets get the ETag of a redacted catalog, while the leader checks the real ETag. If such a
/// user sends any other ETag, this returns an error: the leader's response would confirm a guess of a password.
pub(crate) fn required_etag(
    sent: Option<Etag>,
    sees_secrets: bool,
    change: &CatalogChange,
    applied: &AppliedCatalog,
) -> Result<Option<Etag>, CatalogWriteError> {
    let resource = change.resource();
    let may_have_secrets = resource
        .as_ref()
        .is_none_or(|name| KINDS_WITH_SECRETS.contains(&name.kind));
    if !may_have_secrets {
        return Ok(sent);
    }
    let Some(sent_etag) = sent else { return Ok(None) };

    let real_etag = find_etag(applied.desired(), resource.as_ref());
    let redacted_etag = find_etag(&hide_secrets(applied.desired()), resource.as_ref());
    if redacted_etag == Some(sent_etag) {
        return Ok(real_etag);
    }

    let is_nothing_hidden = sees_secrets || redacted_etag == real_etag;
    if is_nothing_hidden {
        // The leader decides whether the ETag matches, because it may have a later catalog than this peer.
        return Ok(sent);
    }
    Err(CatalogWriteError::Changed {
        etag: redacted_etag.as_ref().map(ToString::to_string).unwrap_or_default(),
    })
}

/// Returns the position from which a list of events continues for the caller. Otherwise, a search for the position of
/// an event would find its id.
pub(crate) fn visible_position(caller: &Caller, position: TimelinePosition) -> TimelinePosition {
    if Caller::can_see_secrets(Some(caller)) {
        return position;
    }

    match shorten_event_id(&position.name) {
        Some(name) => TimelinePosition { name, ..position },
        None => position,
    }
}

/// Returns an event as the caller may see it.
pub(crate) fn visible_event(caller: &Caller, mut event: TimelineEvent) -> TimelineEvent {
    event.event.id = visible_position(
        caller,
        TimelinePosition {
            at_ms: event.event.at_ms,
            name: event.event.id,
        },
    )
    .name;
    event.also = event
        .also
        .into_iter()
        .map(|position| visible_position(caller, position))
        .collect();
    event
}

/// Returns a page of events as the caller may see it.
pub(crate) fn visible_events(caller: &Caller, page: HistoryPage<TimelineEvent>) -> HistoryPage<TimelineEvent> {
    HistoryPage {
        items: page
            .items
            .into_iter()
            .map(|event| visible_event(caller, event))
            .collect(),
        next: page.next.map(|next| visible_position(caller, next)),
    }
}

/// Returns the id of an event for a page that users of all roles share.
pub(crate) fn shared_event_id(id: &str) -> Cow<'_, str> {
    shorten_event_id(id).map_or(Cow::Borrowed(id), Cow::Owned)
}

/// Replaces the ETag in the id of an event about the catalog, `catalog-<revision>-<etag>`. The new id comes after the
/// whole one in the order of events, so that a list continues behind the event. `None`: it is an id of another kind.
fn shorten_event_id(id: &str) -> Option<String> {
    let (revision, _) = id.strip_prefix("catalog-")?.split_once('-')?;
    revision
        .parse::<u64>()
        .ok()
        .map(|revision| format!("catalog-{revision}-~"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_cluster::catalog::CatalogSource;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ids_of_catalog_events_are_shortened() {
        let id = "catalog-12-4197b8a764d361e7a698147c5d1a1848";
        assert_eq!(shorten_event_id(id).as_deref(), Some("catalog-12-~"));
        assert!("catalog-12-~" > id, "a list continues behind the event");
        assert_eq!(shorten_event_id("catalog-12-~").as_deref(), Some("catalog-12-~"));
        for id in ["started-waw-5000", "leader-7", "catalog-12", "catalog-waw-lost-5000-1"] {
            assert_eq!(shorten_event_id(id), None, "{id}");
        }
    }

    #[test]
    fn users_who_may_not_read_passwords_cannot_test_guesses_with_an_etag() {
        let desired = |password: &str| {
            let check = json!({ "type": "mqtt", "user": "probe", "password": password });
            let catalog = json!({ "pool": [{ "name": "broker", "health": check }] });
            catalog.as_object().unwrap().clone()
        };
        let applied = AppliedCatalog {
            source: CatalogSource::File {
                desired: Arc::new(desired("secret")),
            },
            catalog: Arc::default(),
            warnings: Arc::default(),
            behind: None,
        };
        let change = CatalogChange::Apply {
            desired: JsonObject::new(),
        };
        let (actual, visible) = (Etag::of(&desired("secret")), Etag::of(&desired("(not shown)")));
        let required = |sent: Etag, sees_secrets: bool| required_etag(Some(sent), sees_secrets, &change, &applied);
        assert_eq!(required(visible, false), Ok(Some(actual)));
        assert_eq!(
            required(actual, false),
            Err(CatalogWriteError::Changed {
                etag: visible.to_string()
            })
        );
        // An admin may have read the catalog with the account of a viewer.
        assert_eq!(
            (required(visible, true), required(actual, true)),
            (Ok(Some(actual)), Ok(Some(actual)))
        );
        let drain = CatalogChange::Undrain {
            node: "broker-1".parse().unwrap(),
        };
        assert_eq!(
            required_etag(Some(actual), false, &drain, &applied),
            Ok(Some(actual)),
            "nodes have no passwords"
        );
    }
}
