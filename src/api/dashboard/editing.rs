//! Decides who may change sites and users in the browser.

use axum::http::StatusCode;
use evenkeel_cluster::catalog::JsonObject;
use evenkeel_core::model::PeerId;

use super::layout::PageError;
use super::visitor::{LoginKind, Visitor};
use crate::api::access::UserRole;
use crate::api::catalog::remote_access::routes_with;
use crate::api::operation::ApiError;
use crate::peer::Handles;

/// The keys of a dashboard that nobody can switch on in the browser.
const GUARDED_KEYS: [&str; 2] = ["edit", "api"];

/// The reason why a visitor cannot edit.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EditingOffError {
    #[error("Only admins can change sites and users. Ask an admin.")]
    NoAdmin,
    #[error("Editing is off at a peer's own address. Open a site whose `dashboard` has `edit = true`.")]
    OwnAddress,
    #[error("Editing is off. To switch it on, add `edit = true` to `dashboard` in the site of this dashboard.")]
    NotEnabled,
    #[error(
        "Editing is off, because peer {0} follows its settings file, which would lack the changes. Change that file, \
         or set `catalog.follow_file = false` there and restart the peer."
    )]
    FollowsFile(PeerId),
}

impl From<EditingOffError> for PageError {
    fn from(error: EditingOffError) -> Self {
        Self {
            status: StatusCode::FORBIDDEN,
            message: "You cannot edit here".to_owned(),
            hint: error.to_string(),
        }
    }
}

/// Checks that the visitor may change sites and users.
pub(crate) fn check_editing(visitor: &Visitor, handles: &Handles) -> Result<(), EditingOffError> {
    if !visitor.caller.role.includes(UserRole::Admin) {
        return Err(EditingOffError::NoAdmin);
    }
    if visitor.login != LoginKind::Site {
        return Err(EditingOffError::OwnAddress);
    }
    if !visitor.may_edit {
        return Err(EditingOffError::NotEnabled);
    }
    if let Some(peer) = handles.peer_following_file() {
        return Err(EditingOffError::FollowsFile(peer));
    }
    Ok(())
}

/// Rejects a rollback that switches `edit` or `api` on for any dashboard.
pub(crate) fn check_rollback(current: &JsonObject, restored: &JsonObject) -> Result<(), ApiError> {
    for key in GUARDED_KEYS {
        if !routes_with(key, restored).is_subset(&routes_with(key, current)) {
            return Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "forbidden",
                format!("This rollback would switch on `{key}` of a dashboard, which is not possible in the browser"),
                "Use `evenkeel catalog rollback`.",
            ));
        }
    }
    Ok(())
}

/// Rejects the result of a form if more dashboards have `edit` or `api` in it. The text of a renamed site could bring
/// back what a program has switched off.
pub(crate) fn check_form_result(current: &JsonObject, edited: &JsonObject) -> Result<(), PageError> {
    for key in GUARDED_KEYS {
        if routes_with(key, edited).len() > routes_with(key, current).len() {
            return Err(PageError {
                status: StatusCode::FORBIDDEN,
                message: format!("This would switch on `{key}` of a dashboard, which is not possible in the browser"),
                hint: "Use `evenkeel edit`.".to_owned(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rollback_or_a_form_may_keep_or_end_editing_and_the_api_but_not_begin_them() {
        for key in ["edit", "api"] {
            let catalog = |name: &str, is_on: bool, enabled: bool| {
                let route = json!({ "name": name, "enabled": enabled, "then": { "dashboard": { key: is_on } } });
                JsonObject::from_iter([("route".to_owned(), json!([route]))])
            };
            let on = catalog("lb", true, true);
            assert!(check_rollback(&on, &on).is_ok());
            assert!(check_rollback(&on, &catalog("other", true, true)).is_err());
            assert!(check_form_result(&on, &catalog("renamed", true, true)).is_ok());

            for off in [
                catalog("lb", false, true),
                catalog("lb", true, false),
                JsonObject::new(),
            ] {
                assert!(check_rollback(&on, &off).is_ok());
                assert!(check_rollback(&off, &on).is_err());
                assert!(check_form_result(&on, &off).is_ok());
                assert!(check_form_result(&off, &on).is_err());
            }
        }
    }
}
