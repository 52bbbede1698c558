//! Checks and warnings for a catalog that changes the shared settings.

use evenkeel_cluster::catalog::{AppliedCatalog, CatalogWriteError, JsonObject};
use evenkeel_core::model::{Catalog, SharedItem, SharedKind};

use super::visible::visible_catalog;
use crate::api::access::Caller;
use crate::config::check_shared_keys;

/// Checks the keys of shared items, which the leader does not know. Unchanged settings pass, because a later version
/// may have written them.
pub(super) fn check_if_changed(
    caller: Option<&Caller>,
    applied: &AppliedCatalog,
    desired: &JsonObject,
) -> Result<(), CatalogWriteError> {
    // The result must not tell whether the caller has guessed a secret.
    let current = visible_catalog(caller, applied.desired());
    if current.get("shared") == visible_catalog(caller, desired).get("shared") {
        return Ok(());
    }

    let Err(faults) = check_shared_keys(desired) else {
        return Ok(());
    };
    // The catalog has the better message for a hidden secret that is written back.
    applied.check(desired)?;
    Err(CatalogWriteError::invalid(faults))
}

/// Removes the warnings that name a shared listener which is added, changed or removed. They describe the listeners
/// that this peer has before it takes the change. Those that stay true appear among its problems afterward.
pub(super) fn remove_outdated_warnings(warnings: &mut Vec<String>, before: &[SharedItem], after: &[SharedItem]) {
    for item in before.iter().chain(after) {
        if item.kind != SharedKind::Listener || (before.contains(item) && after.contains(item)) {
            continue;
        }

        let label = item.label();
        let subject = format!("Listener {} ", item.name);
        warnings.retain(|warning| !warning.contains(&label) && !warning.starts_with(&subject));
    }
}

/// Returns a warning for each shared webhook that `next` no longer has, but still names in a `notify`.
pub(super) fn describe_removed_webhooks(current: &Catalog, next: &Catalog) -> Vec<String> {
    let mut warnings = Vec::new();
    for item in current.shared() {
        if item.kind != SharedKind::Webhook || next.shared().iter().any(|other| other.is_same_item(item)) {
            continue;
        }

        let pool_policies = next.pools().iter().map(|pool| next.alerts_of(pool));
        let mut receivers = pool_policies
            .chain([next.alerts(None)])
            .flat_map(|policy| &policy.notify);
        if receivers.any(|receiver| receiver.as_str() == item.name) {
            warnings.push(format!(
                "shared.{} is removed, but `notify` still names it, so only a peer that has it in its own file can \
                 send these alerts; change `notify`, or keep the webhook",
                item.label()
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;

    fn applied(desired: &Value) -> AppliedCatalog {
        AppliedCatalog::from_file(Arc::new(desired.as_object().unwrap().clone()), Arc::default())
    }

    #[test]
    fn only_changed_settings_are_checked_and_the_result_confirms_no_guess() {
        let catalog = |url: &str, later: u8| {
            applied(&json!({ "shared": { "webhook": [{ "name": "ops", "url": url, "later": later }] } }))
        };
        let current = catalog("https://chat.test/right", 1);

        for url in ["https://chat.test/right", "https://chat.test/wrong"] {
            assert_eq!(check_if_changed(None, &current, catalog(url, 1).desired()), Ok(()));
            let changed = check_if_changed(None, &current, catalog(url, 2).desired());
            assert!(matches!(changed, Err(CatalogWriteError::Invalid { .. })), "{changed:?}");
        }
    }

    #[test]
    fn a_pool_is_removed_only_with_its_shared_listener_and_then_without_a_warning() {
        let listeners = json!([{ "name": "db", "pool": "db" }, { "name": "db-2" }]);
        let current = applied(&json!({ "pool": [{ "name": "db" }], "shared": { "listener": listeners } }));
        let mut desired = current.desired().clone();
        let before = current.check(&desired).unwrap().catalog;

        desired.remove("pool");
        let Err(CatalogWriteError::Invalid { faults }) = current.check(&desired) else {
            panic!("the listener has lost its pool")
        };
        assert_eq!(faults[0].key, "shared.listener \"db\" pool");

        desired["shared"]["listener"] = json!([{ "name": "db-2" }]);
        let after = current.check(&desired).unwrap().catalog;
        let mut warnings = ["Listener db rejects", "listener \"db\" pool", "Listener db-2 rejects"]
            .map(str::to_owned)
            .to_vec();
        remove_outdated_warnings(&mut warnings, before.shared(), after.shared());
        assert_eq!(warnings, ["Listener db-2 rejects"]);
    }

    #[test]
    fn a_removed_webhook_that_is_still_notified_gets_a_warning() {
        let catalog = |name: &str, notified: &str| {
            let webhook = json!({ "name": name, "url": "https://chat.test/" });
            let file = applied(&json!({ "alerts": { "notify": [notified] }, "shared": { "webhook": [webhook] } }));
            file.check(file.desired()).unwrap().catalog
        };
        let current = catalog("ops", "ops");

        let warnings = describe_removed_webhooks(&current, &catalog("chat", "ops"));
        assert!(warnings[0].starts_with("shared.webhook \"ops\" is removed"));
        assert!(describe_removed_webhooks(&current, &catalog("chat", "chat")).is_empty());
        assert!(describe_removed_webhooks(&current, &current).is_empty());
    }
}
