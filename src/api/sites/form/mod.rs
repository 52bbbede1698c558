//! The form that adds, changes and removes a site: input, preview, confirmation.
//!
//! No peer remembers a form. Each page carries the typed and the original values, and each request applies them to the
//! text that is stored then. So the steps can reach different peers, and need no old revision.
//!
//! `fields.rs` maps fields to keys, `draft.rs` edits the text, and `markup.rs` has the pages.

mod draft;
mod fields;
mod markup;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use evenkeel_cluster::catalog::{TEXT_NOT_STORED, WriteReceipt};
use evenkeel_core::model::{Catalog, Verdict};
use evenkeel_core::sys;
use maud::{Markup, html};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use self::draft::{DraftKind, DraftTexts, OwnAccess, SiteDraft};
use self::markup::{respond_with_fields, respond_with_preview, site_path};
use crate::api::catalog::text::{EditResponse, EditText, GetText, TextResponse};
use crate::api::dashboard::editing::{check_editing, check_form_result};
use crate::api::dashboard::visitor::ConfirmedForm;
use crate::api::dashboard::{PageContext, PageError, link};
use crate::api::operation::run_blocking;
use crate::api::operation::write::wait_for_current_view;
use crate::api::users::page::{check_user_name, hash_password, save_users, user_exists};

/// Maximum number of users that one form creates.
const NEW_USERS_MAX: usize = 8;
/// Time for which a page waits for a revision that was saved at another peer.
const REVISION_WAIT: Duration = Duration::from_secs(2);
const REVISION_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The effect that a form would have now.
struct SitePreview {
    texts: DraftTexts,
    result: EditResponse,
    /// The names in the login that need a password.
    new_users: Vec<String>,
}

impl SitePreview {
    /// Returns a hash of all that the user confirms. Changes of other sites do not affect it.
    fn fingerprint(&self) -> String {
        let is_change = |line: &&str| line.len() > 1 && line.starts_with(['+', '-']);
        let mut parts: Vec<&str> = self.result.lines.lines().filter(is_change).collect();
        // Between similar sites, the same change can appear with its lines in another order.
        parts.sort_unstable();
        parts.extend(self.result.conflicts.iter().map(|conflict| conflict.id.as_str()));
        parts.extend(self.new_users.iter().map(String::as_str));
        format!("{:x}", xxh3_64(parts.join("\n").as_bytes()))
    }
}

/// `GET /ui/site-form?site=`: the form for a site, or for a new one.
pub(crate) async fn show(page: PageContext) -> Result<Response, PageError> {
    check_editing(&page.visitor, &page.dashboard.handles)?;
    let kind = match page.query.get("site") {
        Some(site) => DraftKind::Change(site.to_owned()),
        None => DraftKind::Add,
    };

    let (text, catalog) = load_text(&page).await?;
    let draft = run_blocking(move || SiteDraft::open(kind, &text.source, &catalog)).await??;
    Ok(respond_with_fields(&page, &draft, None))
}

/// `GET /ui/site-form/remove?site=`: the preview of a removal.
pub(crate) async fn show_removal(page: PageContext, headers: HeaderMap) -> Result<Response, PageError> {
    check_editing(&page.visitor, &page.dashboard.handles)?;
    let draft = SiteDraft {
        kind: DraftKind::Remove(page.query.get("site").unwrap_or_default().to_owned()),
        fields: Vec::new(),
    };

    match preview(&page, &headers, &draft).await? {
        Some(preview) => Ok(respond_with_preview(&page, &draft, &preview, None)),
        None => Err(PageError::not_found(
            "There is no such site",
            "The tab \"Sites\" lists all sites.",
        )),
    }
}

/// `POST /ui/site-form`: shows the preview, returns to the fields, or saves.
pub(crate) async fn submit(page: PageContext, headers: HeaderMap, form: ConfirmedForm) -> Result<Response, PageError> {
    check_editing(&page.visitor, &page.dashboard.handles)?;
    let draft = SiteDraft::from_form(&form);
    if form.get("step") == Some("back") {
        return Ok(respond_with_fields(&page, &draft, None));
    }

    let is_confirmed = form.get("step") == Some("save");
    let site_page = site_path(draft.new_name().as_deref());
    let preview = match preview(&page, &headers, &draft).await {
        Ok(Some(preview)) => preview,
        Ok(None) if is_confirmed => return respond_to_repetition(&page, &draft, &site_page),
        Ok(None) => {
            let error = PageError::bad_request("The site already has these values", "Change a field, or cancel.");
            return Ok(respond_with_fields(&page, &draft, Some(&error)));
        }
        Err(error) if matches!(draft.kind, DraftKind::Remove(_)) => return Err(error),
        Err(error) => return Ok(respond_with_fields(&page, &draft, Some(&error))),
    };
    if !is_confirmed {
        return Ok(respond_with_preview(&page, &draft, &preview, None));
    }

    Ok(match save(&page, &form, &preview).await {
        Ok(Some(receipt)) if receipt.changed => respond_after_saving(&page, &site_page, &receipt),
        Ok(_) => Redirect::to(&site_page).into_response(),
        Err(error) => respond_with_preview(&page, &draft, &preview, Some(&error)),
    })
}

/// Responds to a form whose site is already saved. The first attempt may have failed before it created the users.
fn respond_to_repetition(page: &PageContext, draft: &SiteDraft, site_page: &str) -> Result<Response, PageError> {
    let missing = missing_users(page, draft).join(", ");
    if missing.is_empty() {
        return Ok(Redirect::to(site_page).into_response());
    }
    Err(PageError {
        status: StatusCode::CONFLICT,
        message: format!("The site is saved, but these users do not exist yet: {missing}"),
        hint: "Add them in the tab \"Users\".".to_owned(),
    })
}

/// Returns the names that the form adds to the login, and that have no password.
fn missing_users(page: &PageContext, draft: &SiteDraft) -> Vec<String> {
    let mut names = draft.added_users();
    names.retain(|name| !user_exists(page, name));
    names
}

/// Returns the stored text, and the catalog in use.
async fn load_text(page: &PageContext) -> Result<(TextResponse, Arc<Catalog>), PageError> {
    let text = page
        .dashboard
        .call(&page.visitor, GetText { revision: None }, None)
        .await?;
    if let Some(error) = &text.error {
        let message = format!("The text of the catalog cannot be read: {error}");
        return Err(PageError::bad_request(&message, "Run `evenkeel apply` with your file."));
    }
    Ok((text, Arc::clone(&page.dashboard.handles.catalog.applied().catalog)))
}

/// Checks a form, and returns its effect; `None` if it has none.
async fn preview(page: &PageContext, headers: &HeaderMap, draft: &SiteDraft) -> Result<Option<SitePreview>, PageError> {
    let (text, catalog) = load_text(page).await?;
    let own = OwnAccess {
        host: requested_host(headers).unwrap_or_default(),
        user: page.visitor.name(),
    };
    let warnings = draft.warnings(&text.difference);
    let copy = draft.clone();
    let Some(texts) = run_blocking(move || copy.apply(&text.source, &catalog, &own)).await?? else {
        return Ok(None);
    };

    let dry_run = EditText {
        base: texts.base.clone(),
        source: texts.edited.clone(),
        dry_run: true,
        overwrite: Vec::new(),
    };
    let mut result = page.dashboard.call(&page.visitor, dry_run, None).await?;
    result.warnings.extend(warnings);
    check_form_result(page.dashboard.handles.catalog.applied().desired(), &result.desired)?;

    let new_users = missing_users(page, draft);
    if new_users.len() > NEW_USERS_MAX {
        let message = format!("The login names more than {NEW_USERS_MAX} users who do not exist");
        return Err(PageError::bad_request(&message, "Add them in the tab \"Users\" first."));
    }
    for name in &new_users {
        check_user_name(name)?;
    }

    Ok(Some(SitePreview {
        texts,
        result,
        new_users,
    }))
}

/// Saves the site and its new users, if the user has confirmed this preview.
async fn save(
    page: &PageContext,
    form: &ConfirmedForm,
    preview: &SitePreview,
) -> Result<Option<WriteReceipt>, PageError> {
    if form.get("seen") != Some(preview.fingerprint().as_str()) {
        return Err(PageError {
            status: StatusCode::CONFLICT,
            message: "Nothing was saved, because the site or its users have changed since your preview".to_owned(),
            hint: "Check the new preview below.".to_owned(),
        });
    }

    let mut users = Vec::new();
    for (index, name) in preview.new_users.iter().enumerate() {
        let password = form.as_sent(&password_name(index)).unwrap_or_default();
        users.push(hash_password(name, password).await?);
    }

    let edit = EditText {
        base: preview.texts.base.clone(),
        source: preview.texts.edited.clone(),
        dry_run: false,
        overwrite: preview
            .result
            .conflicts
            .iter()
            .map(|conflict| conflict.id.clone())
            .collect(),
    };
    let result = page.dashboard.call(&page.visitor, edit, None).await?;

    // The users come last, so that a rejected site leaves nobody behind who can log in to other sites.
    if !users.is_empty() {
        save_users(page, &users).await.map_err(|error| PageError {
            status: error.status,
            message: format!("The site is saved, but its new users are not: {}", error.message),
            hint: "Add them in the tab \"Users\".".to_owned(),
        })?;
    }
    Ok(result.written)
}

/// Leads to the page of the site. If the cluster has dropped the text, which no preview can foresee, says so first.
fn respond_after_saving(page: &PageContext, site_page: &str, receipt: &WriteReceipt) -> Response {
    let next = link(site_page, &[("saved", &receipt.revision.to_string())]);
    let Some(warning) = receipt.warnings.iter().find(|text| text.starts_with(TEXT_NOT_STORED)) else {
        return Redirect::to(&next).into_response();
    };

    let content = html! {
        p.banner.degraded { (warning) }
        p { a.button href=(next) { "Continue" } }
    };
    page.respond_with_form("Saved, but without the text", None, &content)
}

/// Says that the revision in the parameter `saved` is saved, and offers to undo it. Waits until this peer has the
/// revision, so a page calls this before it reads the sites.
pub(crate) async fn saved_notice(page: &PageContext) -> Markup {
    let handles = &page.dashboard.handles;
    let Some(saved) = page.query.get("saved").and_then(|text| text.parse::<u64>().ok()) else {
        return html! {};
    };
    if check_editing(&page.visitor, handles).is_err() {
        return html! {};
    }

    let latest = || handles.catalog.applied().recorded_change_number().unwrap_or_default();
    let deadline = sys::now() + REVISION_WAIT;
    while latest() < saved && sys::now() < deadline {
        sleep(REVISION_CHECK_INTERVAL).await;
    }
    let (view, _) = wait_for_current_view(handles).await;
    let mut nodes = view.pools().flat_map(|pool| &pool.nodes);
    let has_unchecked_nodes = nodes.any(|node| node.state.verdict == Verdict::Unknown);

    html! {
        @if latest() >= saved {
            p.banner.healthy role="status" {
                "Saved as revision " (saved) ". "
                @if has_unchecked_nodes { "The first checks of new nodes take a few seconds. " }
                a.button href=(format!("/ui/changes/{}?undo=1", saved.saturating_sub(1))) {
                    (if latest() == saved { "Undo" } else { "Undo, with all later changes" })
                }
            }
        }
    }
}

/// Returns the name of the field with the password of a new user.
fn password_name(index: usize) -> String {
    format!("password_{index}")
}

fn requested_host(headers: &HeaderMap) -> Option<String> {
    let authority: Authority = headers.get(header::HOST)?.to_str().ok()?.parse().ok()?;
    Some(authority.host().trim_end_matches('.').to_owned())
}
