//! Buttons for the actions that a user may do with a node, a region or a pool. An action that cannot work now has none.

use evenkeel_control::problems::OtherRegionsStatus;
use evenkeel_core::model::{AdminState, CheckKind, NodeId};
use evenkeel_core::view::{NodeView, PoolView};
use maud::{Markup, html};

use super::actions::Action;
use super::page_context::PageContext;
use crate::api::certificates::CertificateResponse;

/// Shows a button for each action that can work and that the visitor's role allows.
fn buttons(page: &PageContext, candidates: &[(&str, bool)], subject: &str) -> Markup {
    let actions = candidates.iter().filter(|(_, can_work)| *can_work).filter_map(|(name, _)| Action::find(name));
    let actions: Vec<&Action> = actions.filter(|action| page.visitor.may(action.role)).collect();
    html! {
        @if !actions.is_empty() {
            ul.actions aria-label="Actions" {
                @for action in actions { li { a.button href=(action.form_path(subject)) { (action.title) } } }
            }
        }
    }
}

/// Returns whether scaling has started the node, so that it is not among those that users have written.
fn is_started(page: &PageContext, node: &NodeId) -> bool {
    let applied = page.dashboard.handles.catalog.applied();
    applied.managed().is_some_and(|managed| managed.started.contains_key(node))
}

/// Returns the buttons for a node.
pub(crate) fn node_action_buttons(page: &PageContext, pool: &PoolView, node: &NodeView) -> Markup {
    let (id, admin, can_change) = (&node.node.id, node.node.admin, page.can_change());
    let candidates = [
        ("drain", can_change && admin == AdminState::Enabled),
        ("undrain", can_change && matches!(admin, AdminState::Draining { .. })),
        ("check", pool.pool.checks.iter().any(|check| check.kind != CheckKind::None)),
        ("speed-test", true),
        ("weight", can_change && !is_started(page, id)),
    ];
    buttons(page, &candidates, id.as_str())
}

/// Returns the buttons for a region.
pub(crate) fn region_action_buttons(
    page: &PageContext,
    region: &str,
    is_shifted: bool,
    others: OtherRegionsStatus,
) -> Markup {
    let can_shift = page.can_change() && !is_shifted && others == OtherRegionsStatus::Usable;
    buttons(page, &[("return", page.can_change() && is_shifted), ("shift", can_shift), ("drill", can_shift)], region)
}

/// Returns the buttons for a pool.
pub(crate) fn pool_action_buttons(page: &PageContext, pool: &PoolView) -> Markup {
    let can_scale = page.can_change() && pool.pool.scaling.is_some();
    let has_started = pool.nodes.iter().any(|node| is_started(page, &node.node.id));
    buttons(page, &[("scale-up", can_scale), ("scale-down", can_scale && has_started)], pool.pool.name.as_str())
}

/// Returns the buttons for a certificate of the catalog.
pub(crate) fn certificate_action_buttons(page: &PageContext, certificate: &CertificateResponse) -> Markup {
    let name = certificate.names.first().map_or("", String::as_str);
    buttons(page, &[("renew-certificate", certificate.error.is_some())], name)
}
