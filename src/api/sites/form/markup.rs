//! The two pages of the form: the fields, and the preview.

use axum::response::Response;
use maud::{Markup, html};

use super::draft::{DraftField, DraftKind, SiteDraft};
use super::fields::{CHECKED, SiteField};
use super::{SitePreview, password_name};
use crate::api::catalog::page::{render_difference, render_lines};
use crate::api::catalog::text::EditConflict;
use crate::api::dashboard::visitor::TOKEN_FIELD;
use crate::api::dashboard::{PageContext, PageError, SubjectKind, capitalized, with_code};
use crate::api::users::page::password_input;

const PATH: &str = "/ui/site-form";

/// Returns the path of a site's page, or else of the list.
pub(super) fn site_path(site: Option<&str>) -> String {
    match site {
        Some(site) => SubjectKind::Site.page_path(site),
        None => "/ui/sites".to_owned(),
    }
}

pub(super) fn respond_with_fields(page: &PageContext, draft: &SiteDraft, error: Option<&PageError>) -> Response {
    let has_acme = page.dashboard.handles.catalog.applied().catalog.acme().is_some();
    let form = html! {
        form.editor method="post" action=(PATH) autocapitalize="none" spellcheck="false" {
            (hidden_fields(page, draft))
            @for field in SiteField::ALL {
                @if let Some(input) = draft.fields.iter().find(|input| input.field == field) {
                    (field_input(input, has_acme, error.is_none() && field == SiteField::Hosts))
                } @else {
                    p {
                        b { (label(field)) ": " } (describe_fixed_value(field))
                        " That stays as it is; " code { "evenkeel edit" } " can change it."
                    }
                }
            }
            p.buttons {
                button name="step" value="preview" { "Preview" }
                a href=(site_path(draft.old_name())) { "Cancel" }
            }
        }
    };

    let reworded = error.and_then(reword_for_fields);
    page.respond_with_form(&title(draft), reworded.as_ref().or(error), &form)
}

/// Rewords the errors in a site's text as errors in fields; `None` if any of them has no field.
pub(super) fn reword_for_fields(error: &PageError) -> Option<PageError> {
    let mut messages = Vec::new();
    let mut hints = Vec::new();
    // Each error is a paragraph: its place, such as `line 3: site "a.test" health.path`, and then its details.
    for paragraph in error.message.split("\n\n") {
        let Some(wrong) = paragraph.lines().find_map(|line| line.strip_prefix("    wrong:")) else {
            continue;
        };
        let (_, place) = paragraph.lines().next()?.split_once(": site ")?;
        let key = place.split(' ').nth(1)?.split('.').next()?;
        let key = if key == "node" { "nodes" } else { key };
        let field = SiteField::ALL.into_iter().find(|field| field.key() == key)?;

        messages.push(format!("{}: {}", label(field), wrong.trim()));
        let hint = correction(field, wrong);
        if !hints.contains(&hint) {
            hints.push(hint);
        }
    }

    (!messages.is_empty()).then(|| PageError {
        status: error.status,
        message: messages.join("\n"),
        hint: hints.join(" "),
    })
}

/// Says how to correct a field.
fn correction(field: SiteField, wrong: &str) -> &'static str {
    match field {
        SiteField::Hosts if wrong.contains("no certificate") => "Choose another host, or switch off \"HTTPS\".",
        SiteField::Hosts => "Enter each host once, without a scheme, a port or a path, such as `shop.example.com`.",
        SiteField::Nodes => "Enter each node once, as an address with a port, such as `10.0.1.10:8000`.",
        SiteField::Https => "Change \"HTTPS\" back, or use `evenkeel edit`.",
        SiteField::Check => "Enter a path such as `/health`, or leave \"Health check\" empty.",
        SiteField::Users if wrong.contains("HTTPS") => "Switch on \"HTTPS\", or remove the login.",
        SiteField::Users => "Enter the name of one user in each line, or `*` for all users.",
        SiteField::Limit => "Enter a rate such as `50/s` or `300/m`, or leave \"Rate limit\" empty.",
    }
}

pub(super) fn respond_with_preview(
    page: &PageContext,
    draft: &SiteDraft,
    preview: &SitePreview,
    error: Option<&PageError>,
) -> Response {
    let result = &preview.result;
    let is_removal = matches!(draft.kind, DraftKind::Remove(_));
    let confirmation = if !result.conflicts.is_empty() {
        "Overwrite the other change"
    } else if is_removal {
        "Remove the site"
    } else {
        "Save"
    };

    let form = html! {
        @if !result.conflicts.is_empty() {
            div.form-error role="alert" {
                p { strong { "Another change has affected the same settings" } }
                @for conflict in &result.conflicts { (render_conflict(conflict)) }
            }
        }
        h2 { "Preview" }
        (render_lines(&result.lines))
        details { summary { "Effect on pools, routes and certificates" } (render_difference(&result.difference)) }
        @for warning in &result.warnings { p.warning { "! " (with_code(&capitalized(warning))) } }

        form.editor method="post" action=(PATH) {
            (hidden_fields(page, draft))
            @for input in &draft.fields { input type="hidden" name=(input.field.key()) value=(input.typed); }
            input type="hidden" name="seen" value=(preview.fingerprint());
            @for (index, name) in preview.new_users.iter().enumerate() {
                (password_input(&format!("Password of the new user {name}"), &password_name(index), index == 0))
            }
            p.buttons {
                button name="step" value="save" { (confirmation) }
                @if !is_removal { button name="step" value="back" formnovalidate { "Back" } }
                a href=(site_path(draft.old_name())) { "Cancel" }
            }
        }
    };
    page.respond_with_form(&title(draft), error, &form)
}

/// Shows both values of a conflict. Their authors may be the same user.
fn render_conflict(conflict: &EditConflict) -> Markup {
    html! {
        pre tabindex="0" {
            (conflict.key)
            "\n  Yours (" (conflict.by) ", in this form): " (conflict.yours.as_deref().unwrap_or("(removed)").trim())
            "\n  Theirs (" (conflict.other_by.as_deref().unwrap_or("somebody else"))
            @if let Some(at) = &conflict.other_at { ", " (at) }
            "): " (conflict.theirs.as_deref().unwrap_or("(removed)").trim())
        }
    }
}

fn title(draft: &SiteDraft) -> String {
    match &draft.kind {
        DraftKind::Add => "Add a site".to_owned(),
        DraftKind::Change(site) => format!("Change site {site}"),
        DraftKind::Remove(site) => format!("Remove site {site}"),
    }
}

fn hidden_fields(page: &PageContext, draft: &SiteDraft) -> Markup {
    html! {
        input type="hidden" name=(TOKEN_FIELD) value=(&*page.visitor.token);
        @match &draft.kind {
            DraftKind::Add => {}
            DraftKind::Change(site) => { input type="hidden" name="site" value=(site); }
            DraftKind::Remove(site) => { input type="hidden" name="remove" value=(site); }
        }
        @for input in &draft.fields { input type="hidden" name=(input.field.original_name()) value=(input.original); }
    }
}

fn field_input(input: &DraftField, has_acme: bool, has_focus: bool) -> Markup {
    let DraftField { field, typed, .. } = input;
    let name = field.key();
    let hint = html! { small { (with_code(hint(*field, has_acme))) } };

    html! {
        @match field {
            SiteField::Hosts | SiteField::Nodes | SiteField::Users => {
                @let rows = (typed.lines().count() + 1).clamp(2, 10);
                label { (label(*field)) textarea name=(name) rows=(rows) autofocus[has_focus] { (typed) } (hint) }
            }
            SiteField::Https => {
                label.check {
                    input type="checkbox" name=(name) value=(CHECKED) checked[!typed.is_empty()];
                    (label(*field)) (hint)
                }
            }
            SiteField::Check | SiteField::Limit => {
                label { (label(*field)) input name=(name) value=(typed); (hint) }
            }
        }
    }
}

fn label(field: SiteField) -> &'static str {
    match field {
        SiteField::Hosts => "Hosts",
        SiteField::Nodes => "Nodes",
        SiteField::Https => "HTTPS",
        SiteField::Check => "Health check",
        SiteField::Users => "Login",
        SiteField::Limit => "Rate limit",
    }
}

fn hint(field: SiteField, has_acme: bool) -> &'static str {
    match field {
        SiteField::Hosts => "One in each line, such as `shop.example.com`. The first host is the name of the site.",
        SiteField::Nodes => "The addresses that get the requests, one in each line, such as `10.0.1.10:8000`.",
        SiteField::Https if has_acme => {
            "Orders a certificate, and redirects HTTP to HTTPS. The DNS records of the hosts must point to the peers."
        }
        SiteField::Https => {
            "Redirects HTTP to HTTPS. No certificate is ordered, because the catalog has no `[acme]`. Add that section \
             with `evenkeel edit`, unless the listener already has a certificate for these hosts."
        }
        SiteField::Check => "A path to request from each node, such as `/health`. Empty: the check only connects.",
        SiteField::Users => {
            "The users who may log in, one in each line, or `*` for all users. The next page asks for the passwords of \
             new users. Needs HTTPS. Empty: no login."
        }
        SiteField::Limit => "Such as `50/s` or `300/m`, by default for each client. Empty: no limit.",
    }
}

/// Says why the form has no input for a field.
fn describe_fixed_value(field: SiteField) -> &'static str {
    match field {
        SiteField::Nodes => {
            "The site has a pool, files, a redirect, the dashboard, or nodes that are not a short list."
        }
        SiteField::Check => "The site has no nodes of its own, several checks, or a check of another type.",
        SiteField::Users => "The site uses single sign-on, tokens, or a list of users that this form cannot show.",
        SiteField::Hosts | SiteField::Https | SiteField::Limit => "The site has a value that this form cannot show.",
    }
}
