//! The form that asks for confirmation of an action, its start, and its result.

use std::time::Duration;

use axum::Extension;
use axum::extract::{Path, State};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Redirect, Response};
use evenkeel_cluster::catalog::Etag;
use evenkeel_cluster::election::IdempotencyId;
use evenkeel_core::sys::{self, Rng};
use maud::{Markup, html};
use tokio::time::timeout;

use super::Dashboard;
use super::actions::{Action, ActionField, ActionInput, FieldKind};
use super::format::{TimeStyle, time_element, with_code};
use super::layout::PageError;
use super::page_context::PageContext;
use super::runs::{ActionOutcome, ActionRun};
use super::visitor::{ConfirmedForm, TOKEN_FIELD, Visitor};

/// Time that a browser waits for the result of an action. After that, the result appears on the page that it gets.
const RESULT_WAIT: Duration = Duration::from_millis(1_500);
/// Maximum length of the subject of an action. The longest ones are host names.
const SUBJECT_BYTES_MAX: usize = 253;
/// Name of the form field with the id of the action.
const ID_FIELD: &str = "id";

/// Returns the action with this name, if the visitor may do it.
fn find_allowed_action(dashboard: &Dashboard, name: &str, visitor: &Visitor) -> Result<&'static Action, PageError> {
    let Some(action) = dashboard
        .actions
        .iter()
        .copied()
        .flatten()
        .find(|action| action.name == name)
    else {
        let hint = "Choose an action on the page of a node, a region or a pool.";
        return Err(PageError::not_found("There is no such action", hint));
    };
    visitor.caller.require(action.route.access)?;
    Ok(action)
}

fn missing_subject_error(action: &Action) -> PageError {
    let message = format!("It is not known which {} is meant", action.subject.name());
    PageError::bad_request(&message, "Choose the action on its page.")
}

/// `GET /ui/actions/{action}?node=|region=|pool=`: the form that asks for confirmation.
pub(crate) async fn show_form(page: PageContext, Path(name): Path<String>) -> Result<Response, PageError> {
    let action = find_allowed_action(&page.dashboard, &name, &page.visitor)?;
    let subject = page
        .query
        .get(action.subject.name())
        .ok_or_else(|| missing_subject_error(action))?;

    let view = page.dashboard.handles.view.load();
    let regions = action.subject.selectable_regions(subject, &view);
    let node = subject.parse().ok().and_then(|id| view.node(&id));
    let weight = match node {
        Some((_, node)) if action.name == "weight" => Some(node.settings().weight.get().to_string()),
        _ => None,
    };

    let options_of = |field: &ActionField| match field.kind {
        FieldKind::Region => regions.iter().copied().map(str::to_owned).collect(),
        FieldKind::Choice(list) => list(&page, subject),
        _ => Vec::new(),
    };

    let title = action.title_of(subject);
    let content = html! {
        h1 { (title) }
        p { (action.effect) }
        form.action method="post" action=(format!("/ui/actions/{}", action.name)) {
            (hidden_fields(&page.visitor, action, subject, None))
            @for (index, field) in action.fields.iter().enumerate() {
                (input(field, index == 0, &options_of(field), weight.as_deref()))
            }
            p.buttons {
                button autofocus[action.fields.is_empty()] { (action.title) }
                " "
                a href=(action.subject.page_path(subject)) { "Cancel" }
            }
        }
    };
    Ok(page.respond_with_static_page(&title, &content))
}

/// Returns the hidden fields of the form of an action. `etag`: version of the catalog that the reader has seen.
pub(crate) fn hidden_fields(visitor: &Visitor, action: &Action, subject: &str, etag: Option<Etag>) -> Markup {
    let id = IdempotencyId::random(&mut Rng::new()).to_string();
    let fields = [
        (TOKEN_FIELD, &*visitor.token),
        (ID_FIELD, &id),
        (action.subject.name(), subject),
    ];
    html! {
        @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
        @if let Some(etag) = etag { input type="hidden" name="etag" value=(etag); }
    }
}

/// Returns the input for a field. The first one has the focus.
fn input(field: &ActionField, is_first: bool, options: &[String], value: Option<&str>) -> Markup {
    let ActionField {
        name,
        label,
        kind,
        if_empty,
    } = *field;
    let hint = if_empty.map(|text| format!("Default: {text}."));
    let id = format!("field-{name}");
    let hint_id = hint.as_ref().map(|_| format!("hint-{name}"));

    html! {
        div.field {
            label for=(id) { (label) }
            @match kind {
                FieldKind::Text => {
                    input id=(id) name=(name) autofocus[is_first] maxlength="200" aria-describedby=[hint_id.as_ref()];
                }
                FieldKind::Duration => {
                    input id=(id) name=(name) autofocus[is_first] placeholder="30s, 5m, 2h"
                        pattern="[0-9]+(ms|s|m|h|d)" title="A number with its unit: s, m, h or d"
                        aria-describedby=[hint_id.as_ref()];
                }
                FieldKind::Number(min, max) => {
                    input id=(id) name=(name) autofocus[is_first] type="number" min=(min) max=(max)
                        required[if_empty.is_none()] value=[value] aria-describedby=[hint_id.as_ref()];
                }
                FieldKind::Region | FieldKind::Choice(_) => {
                    select id=(id) name=(name) autofocus[is_first] aria-describedby=[hint_id.as_ref()] {
                        @if if_empty.is_some() { option value="" { "\u{2013}" } }
                        @for text in options { option { (text) } }
                    }
                }
            }
            @if let Some(hint) = &hint { p.quiet id=[hint_id.as_ref()] { (hint) } }
        }
    }
}

/// `POST /ui/actions/{action}`: starts the action, and leads to its result.
pub(crate) async fn start(
    State(dashboard): State<Dashboard>,
    Extension(visitor): Extension<Visitor>,
    Path(name): Path<String>,
    form: ConfirmedForm,
) -> Result<Response, PageError> {
    let action = find_allowed_action(&dashboard, &name, &visitor)?;
    let subject = form
        .get(action.subject.name())
        .filter(|subject| subject.len() <= SUBJECT_BYTES_MAX);
    let subject = subject.ok_or_else(|| missing_subject_error(action))?.to_owned();

    let id = form.get(ID_FIELD).filter(|id| is_valid_run_id(id));
    let Some(id) = id.map(str::to_owned) else {
        return Err(PageError::bad_request(
            "The form is not complete",
            "Open the page again.",
        ));
    };

    let run = ActionRun {
        id: id.clone(),
        title: action.title_of(&subject),
        by: visitor.name(),
        at_ms: sys::wall_now_ms(),
        page: action.subject.page_path(&subject),
        outcome: None,
    };
    // A form that is submitted twice has the same id both times, and must start the action only once.
    let is_first_submission = dashboard.runs.add_if_new(run);
    if is_first_submission {
        let input = ActionInput {
            dashboard,
            visitor,
            id: id.clone(),
            subject,
            form,
        };
        let running = sys::spawn(async move {
            let outcome = (action.perform)(&input).await.unwrap_or_else(failed_outcome);
            input.dashboard.runs.set_outcome(&input.id, outcome);
        });
        // The action continues if it takes longer.
        let _ = timeout(RESULT_WAIT, running).await;
    }

    Ok(Redirect::to(&format!("/ui/runs/{id}")).into_response())
}

fn is_valid_run_id(id: &str) -> bool {
    id.len() <= 64 && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

fn failed_outcome(error: PageError) -> ActionOutcome {
    ActionOutcome {
        is_done: false,
        message: error.message,
        details: vec![error.hint],
    }
}

/// `GET /ui/runs/{id}`: the result of an action.
pub(crate) async fn show_run(page: PageContext, Path(id): Path<String>) -> Result<Response, PageError> {
    let Some(run) = page.dashboard.runs.get(&id) else {
        let hint = "The list of changes shows what was done.";
        return Err(PageError::not_found(
            "The result of this action is not known any more",
            hint,
        ));
    };

    let content = html! {
        h1 { (run.title) }
        (outcome(run.outcome.as_ref()))
        p.quiet { "Started by " (run.by) " at " (time_element(run.at_ms, TimeStyle::Full)) }
        p { a.button href=(run.page) { "Continue" } " " a href="/ui/changes" { "Who did what" } }
    };
    if run.outcome.is_some() {
        return Ok(page.respond_with_live_page(&run.title, &content));
    }

    // A live page would show the result just before it is loaded again, and lose the reader's next click.
    Ok(with_refresh(page.respond_with_static_page(&run.title, &content)))
}

/// Lets browsers load the page again after two seconds, also without JavaScript.
fn with_refresh(mut response: Response) -> Response {
    response
        .headers_mut()
        .insert(header::REFRESH, HeaderValue::from_static("2"));
    response
}

fn outcome(outcome: Option<&ActionOutcome>) -> Markup {
    html! {
        div #outcome role="status" {
            @match outcome {
                None => p { "It is running \u{2026}" },
                Some(outcome) => {
                    p.(if outcome.is_done { "banner healthy" } else { "banner unhealthy" }) {
                        span aria-hidden="true" { (if outcome.is_done { "\u{2713}" } else { "\u{2715}" }) } " "
                        strong { (if outcome.is_done { "Done" } else { "Not done" }) } ": "
                        (with_code(&outcome.message))
                    }
                    ul { @for detail in &outcome.details { li { (with_code(detail)) } } }
                }
            }
        }
    }
}
