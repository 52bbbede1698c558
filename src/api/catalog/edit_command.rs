//! `evenkeel edit`: opens the text of the catalog in an editor, and applies what the user has changed.
//!
//! The peer checks the text, and merges it with the changes of others.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use evenkeel_cluster::catalog::CatalogDiff;
use evenkeel_core::model::bounds::API_BODY_BYTES_MAX;
use evenkeel_core::sys;
use serde_json::{Value, json};

use super::GetCatalog;
use super::command::{confirmation_prompt, fetch_text, find_text_warning, printable_lines, written_text};
use super::draft::CatalogDraft;
use super::editor::TextEditor;
use super::new_nodes::check_new_nodes;
use super::remote_access::describe_lockouts;
use super::text::{EditResponse, EditText, TextResponse};
use crate::api::client::transport::ApiRequest;
use crate::api::client::{
    ApiCallError, ApiConnection, CliError, RequestArgs, confirm, format_warnings, report_progress,
};
use crate::api::election::GetLeader;
use crate::api::operation::{ErrorResponse, Operation};
use crate::api::settings::rollout::PeerSurvey;

/// Number of invalid texts after which the command ends. A script as the editor could go on forever.
const ATTEMPTS_MAX: usize = 20;
/// An editor that ends sooner, without a change, may have passed the file to a window that is still open.
const EDITING_TIME_MIN: Duration = Duration::from_secs(2);
/// Maximum number of lines about changes of the API above the text.
const DRIFT_LINES_MAX: usize = 12;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Opens the text that was last applied, with its comments, in SUDO_EDITOR, VISUAL or EDITOR. Only what you change is \
applied: the changes of other people and of programs stay. An error opens the editor again, and an empty file cancels.
If the edit is not applied, its draft is kept for --resume.")]
pub(crate) struct EditArgs {
    /// Continue with the draft that an earlier edit has kept
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Do not ask for confirmation; a conflict still stops the edit
    #[arg(long)]
    yes: bool,
    /// If somebody else has changed the same key, replace their value with yours
    #[arg(long)]
    overwrite: bool,
    /// Apply shared settings even if no peer can use them yet
    #[arg(long)]
    force: bool,
    /// Show the difference, keep the draft and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel edit`.
pub(crate) async fn edit(args: &EditArgs) -> Result<(), CliError> {
    let api = &args.request.api;
    let stored = fetch_text(api, None).await?.read_verbatim()?;
    let cluster_id = api.call(&GetLeader {}).await?.read()?.cluster_id;
    let editor = TextEditor::from_environment()?;

    let notes = describe_text(&stored);
    let draft = match &args.resume {
        Some(path) => CatalogDraft::resume(path)?,
        None => CatalogDraft::create(stored.source, &notes)?,
    };
    draft.bind_to_cluster(cluster_id.as_deref())?;

    // A signal or a closed terminal leaves no chance to print this later.
    let resume = draft.resume_command(api);
    report_progress(format_args!(
        "{notes}If this edit is interrupted, continue with: {resume}"
    ));

    let outcome = edit_until_valid(args, &editor, &draft).await;
    if !draft.path.exists() {
        return outcome;
    }

    let kept = format!("The draft is kept. Continue as the same user: {resume}");
    match outcome {
        Err(CliError::Failed { message, hint }) => Err(CliError::new(message, format_args!("{hint}\n  {kept}"))),
        Err(CliError::Settings(errors)) => Err(CliError::Settings(format!("{errors}\n{kept}"))),
        other => {
            report_progress(kept);
            other
        }
    }
}

/// Returns the lines that the user should read before editing this text.
fn describe_text(stored: &TextResponse) -> String {
    let mut notes = String::new();
    if let Some(peer) = &stored.following_peer {
        let peer = printable_lines(peer);
        notes += &format!("Peer {peer} has `catalog.follow_file`: this edit does not change its file.\n");
    }
    if !stored.is_stored && !stored.source.is_empty() {
        notes += "The cluster has no text of this catalog, so each site is shown as its pools and routes.\n";
    }
    if stored.error.is_some() {
        notes += "The peer finds errors in this text. `evenkeel catalog show --source` lists them.\n";
    }

    if !stored.difference.is_empty() {
        notes += "The catalog has changes that this text lacks. An edit keeps them. From the catalog to the text:\n";
        let difference = printable_lines(&stored.difference.to_string());
        for line in difference.lines().take(DRIFT_LINES_MAX) {
            notes += &format!("  {line}\n");
        }
        if difference.lines().count() > DRIFT_LINES_MAX {
            notes += "  `evenkeel catalog show --source` lists the rest.\n";
        }
    }
    notes
}

/// Opens the editor until the peer finds no error in the text, and then applies the edit.
async fn edit_until_valid(args: &EditArgs, editor: &TextEditor, draft: &CatalogDraft) -> Result<(), CliError> {
    let mut invalid_text = None;
    let mut last_error = String::new();

    for _ in 0..ATTEMPTS_MAX {
        let opened_at = sys::now();
        editor.open(&draft.path)?;
        let text = draft.read()?;

        if draft.is_base(&text) {
            return finish_unchanged(args, draft, opened_at.elapsed());
        }
        if text.trim().is_empty() {
            draft.remove();
            return Err(CliError::new(
                "Canceled: the file is empty, and nothing was changed",
                "Run `evenkeel edit` to begin again.",
            ));
        }
        if invalid_text.as_ref() == Some(&text) {
            break;
        }

        let edit = EditText {
            base: draft.base.clone(),
            source: text,
            dry_run: true,
            overwrite: Vec::new(),
        };
        match preview_edit(&args.request.api, &edit).await {
            Ok(preview) => return apply_edit(args, draft, edit, &preview).await,
            Err(CliError::Settings(error)) => last_error = draft.show_error(&error, &edit.source)?,
            Err(error) => return Err(error),
        }
        invalid_text = Some(edit.source);
    }

    Err(CliError::Settings(last_error))
}

fn finish_unchanged(args: &EditArgs, draft: &CatalogDraft, editing_time: Duration) -> Result<(), CliError> {
    if editing_time < EDITING_TIME_MIN {
        report_progress(
            "The editor has ended at once. If its window is still open, make it wait: EDITOR='code --wait'",
        );
    } else {
        draft.remove();
    }

    let result = json!({
        "changed": false,
        "source_changed": false,
        "difference": CatalogDiff::default(),
        "lines": "",
        "conflicts": [],
        "warnings": [],
    });
    print_result(args, draft, result, "No changes: the text was not edited\n")
}

/// Asks the peer what an edit would change. Errors in its text are returned as [`CliError::Settings`].
async fn preview_edit(api: &ApiConnection, edit: &EditText) -> Result<EditResponse, CliError> {
    if ApiRequest::of(edit).body.len() > API_BODY_BYTES_MAX {
        return Err(CliError::new(
            "The text is too large for an edit",
            "Apply the draft with `evenkeel apply FILE`, which replaces the whole catalog.",
        ));
    }

    let mut preview = match api.try_call(edit).await {
        Ok(reply) => reply.read_verbatim()?,
        Err(error) => return Err(explain_preview_error(api, error)),
    };

    if !preview.difference.is_empty() {
        let current = api.call(&GetCatalog {}).await?.read_verbatim()?.desired;
        preview.warnings.extend(describe_lockouts(&current, &preview.desired));
    }
    Ok(preview)
}

fn explain_preview_error(api: &ApiConnection, error: ApiCallError) -> CliError {
    // The usual texts of these errors are about writes, but a dry run changes nothing.
    if error.may_have_succeeded() {
        let cause = match &error {
            ApiCallError::NoResponse(cause) => cause.to_string(),
            ApiCallError::Rejected(..) => "the cluster did not respond in time".to_owned(),
        };
        return CliError::new(
            format_args!("Nothing was changed, because {api} could not check the edit: {cause}"),
            "Check `evenkeel health`, and try again.",
        );
    }

    // `into_cli_error` would replace the line breaks of the message.
    if let ApiCallError::Rejected(_, body) = &error
        && let Some(response) = ErrorResponse::from_json(body)
        && response.code == "invalid"
    {
        return CliError::Settings(printable_lines(&response.message));
    }
    error.into_cli_error(api, EditText::ROUTE.path)
}

/// Shows the preview of a valid edit, asks for confirmation, and writes the edit.
async fn apply_edit(
    args: &EditArgs,
    draft: &CatalogDraft,
    mut edit: EditText,
    preview: &EditResponse,
) -> Result<(), CliError> {
    let api = &args.request.api;
    let mut result = json!({
        "changed": false,
        "source_changed": false,
        "difference": preview.difference,
        "lines": preview.lines,
        "conflicts": preview.conflicts,
        "warnings": preview.warnings,
    });
    let survey = PeerSurvey::check(api, &preview.desired).await;
    let mut shown = printable_lines(&format!("{}\n{}", preview.lines, preview.difference));
    shown += &format_warnings(&preview.warnings);
    shown += &survey.add_to(&mut result, "peers");

    if !args.force && !preview.difference.is_empty() {
        let current = api.call(&GetCatalog {}).await?.read_verbatim()?.desired;
        if let Err(error) = survey.require_usable(&preview.desired, &current) {
            print_result(args, draft, result, &shown)?;
            return Err(error);
        }
    }
    if args.dry_run {
        return print_result(args, draft, result, &(shown + &conflicts_text(preview)));
    }
    if !args.request.json {
        write!(io::stdout(), "{shown}")?;
    }
    confirm_edit(args, preview)?;

    edit.dry_run = false;
    edit.overwrite = preview.conflicts.iter().map(|conflict| conflict.id.clone()).collect();
    let applied = api.call(&edit).await?.read_verbatim()?;
    let Some(mut written) = applied.written else {
        return Err(CliError::new(
            "The peer has not confirmed the edit",
            "Check `evenkeel catalog history`.",
        ));
    };

    // The draft may be the only copy of the comments, or an editor that is still open may have saved more.
    let is_text_stored = find_text_warning(&written).is_none();
    if is_text_stored && draft.read().is_ok_and(|text| text == edit.source) {
        draft.remove();
    }

    // A write that had to be repeated finds its changes made, so only the preview has them.
    result["changed"] = (!preview.difference.is_empty()).into();
    result["source_changed"] = (is_text_stored && !preview.lines.is_empty()).into();
    result["written"] = json!(written);
    written.warnings.retain(|warning| !preview.warnings.contains(warning));

    let mut text = check_new_nodes(api, &preview.difference, &mut result).await;
    text += &written_text(&written);
    text += &survey
        .retry(api, written.applied)
        .await
        .add_to(&mut result, "peers_after");
    print_result(args, draft, result, &text)
}

/// Asks the questions that the options leave open. Conflicts have a question of their own, which `--yes` declines.
fn confirm_edit(args: &EditArgs, preview: &EditResponse) -> Result<(), CliError> {
    if !preview.conflicts.is_empty() {
        report_progress(conflicts_text(preview).trim_end());

        let question = "Replace their values with yours?";
        let is_overruled = args.overwrite || (!args.yes && confirm(&args.request, question).is_ok());
        if !is_overruled {
            return Err(CliError::new(
                "Nothing was changed, because the edit conflicts with another change",
                "To keep their values, write them into your draft. To replace them with yours, add --overwrite.",
            ));
        }
    }

    if args.yes {
        Ok(())
    } else if preview.difference.is_empty() {
        confirm(&args.request, "No settings change. Save the text?")
    } else {
        confirm(&args.request, &confirmation_prompt(&preview.difference))
    }
}

fn conflicts_text(preview: &EditResponse) -> String {
    let mut text = String::new();
    for conflict in &preview.conflicts {
        text += &format!("conflict: {conflict}\n");
    }
    printable_lines(&text)
}

/// Prints the result. Its JSON names the draft, if that is kept.
fn print_result(args: &EditArgs, draft: &CatalogDraft, mut result: Value, text: &str) -> Result<(), CliError> {
    if draft.path.exists() {
        result["draft"] = draft.path.display().to_string().into();
    }
    args.request.print(&result, text)
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;
    use crate::api::client::transport::ApiRequestError;

    #[test]
    fn a_dry_run_without_a_result_has_changed_nothing() {
        let unknown = json!({ "error": { "code": "write_outcome_unknown", "message": "not known", "hint": "" } });
        for error in [
            ApiCallError::NoResponse(ApiRequestError::Timeout),
            ApiCallError::Rejected(StatusCode::SERVICE_UNAVAILABLE, unknown),
        ] {
            let message = explain_preview_error(&ApiConnection::default(), error).to_string();
            assert!(
                message.starts_with("Nothing was changed") && !message.contains("not known"),
                "{message}"
            );
        }
    }
}
