//! `evenkeel backup` and `evenkeel restore`.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use evenkeel_cluster::catalog::{Etag, TEXT_NOT_STORED, limit_counts};
use evenkeel_control::certificates::CERTIFICATE_PREFIX;
use evenkeel_core::sys;
use serde::Serialize;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::plan::RestorePlan;
use super::runtime_plan::{describe_runtime_state, missing_runtime_state};
use super::{Backup, BackupResponse, GetBackup, RestoreEntries, file};
use crate::api::catalog::{CatalogRequest, DiffCatalog, DiffResponse, GetCatalog, PutCatalog};
use crate::api::client::{CliError, RequestArgs, confirm, format_count, format_warnings, report_progress, secret_file};
use crate::api::election::GetLeader;
use crate::api::settings::rollout::PeerSurvey;

/// Number of secrets in one request, which stays below the limit of the API even if all have the largest size.
const SECRETS_PER_REQUEST: usize = 24;
const BANS_PER_REQUEST: usize = 500;
/// More than any backup has. The rest of a larger file is not read.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Run it with sudo on a machine that has listeners. The file has private keys, password hashes, and the shared \
settings with their secrets. It has no static files, own settings of machines, tokens, votes or history.")]
pub(crate) struct BackupArgs {
    /// The new file, which only its owner can read; - for standard output
    file: PathBuf,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel backup`.
pub(crate) async fn backup(BackupArgs { file, force, request }: &BackupArgs) -> Result<(), CliError> {
    let is_piped = is_standard_stream(file);
    if is_piped && io::stdout().is_terminal() {
        let message = "A backup has private keys, so it is not written to a terminal";
        return Err(CliError::new(
            message,
            "Redirect the output. With `kubectl exec` or `docker exec`, leave out -t.",
        ));
    }

    let response: BackupResponse = request
        .api
        .call_at_command_socket(&GetBackup {})
        .await?
        .read_verbatim()?;
    if is_piped {
        return write_to_stdout(file, response, request);
    }

    let summary = BackupSummary::new(file, &response);
    save(file, &response, *force)?;
    request.print(&json!(summary), &summary.text())
}

/// Writes a backup to the standard output, and its summary to the standard error.
fn write_to_stdout(file: &Path, mut response: BackupResponse, request: &RequestArgs) -> Result<(), CliError> {
    if response.backup.catalog.is_empty() {
        response
            .warnings
            .push("The catalog is empty, so keep your earlier backups.".to_owned());
    }
    let summary = BackupSummary::new(file, &response);

    // Unlike other output, a backup that its reader has cut short is a failure.
    writeln!(io::stdout(), "{}", *file::encode(&response.backup)).map_err(|error| {
        CliError::new(
            format_args!("Cannot write the backup: {error}"),
            "Check the program or the disk that gets it.",
        )
    })?;
    if request.json {
        report_progress(json!(summary));
    } else {
        report_progress(summary.text().trim_end());
    }
    Ok(())
}

fn is_standard_stream(file: &Path) -> bool {
    file == Path::new("-")
}

/// The report of `evenkeel backup`.
#[derive(Serialize)]
struct BackupSummary<'b> {
    file: String,
    users: usize,
    certificates: usize,
    bans: usize,
    files: &'b [String],
    warnings: &'b [String],
}

impl<'b> BackupSummary<'b> {
    fn new(file: &Path, BackupResponse { backup, warnings }: &'b BackupResponse) -> Self {
        // A removed certificate is an entry without a value.
        let with_value = backup.secrets.iter().filter(|secret| !secret.value.is_empty());

        Self {
            file: file.display().to_string(),
            users: backup
                .secrets
                .iter()
                .filter(|secret| secret.user_name().is_some())
                .count(),
            certificates: with_value
                .filter(|secret| secret.name.starts_with(CERTIFICATE_PREFIX))
                .count(),
            bans: backup.bans.len(),
            files: &backup.files,
            warnings,
        }
    }

    fn text(&self) -> String {
        let (place, protection) = if is_standard_stream(Path::new(&self.file)) {
            ("the standard output", "let nobody else read it")
        } else {
            (self.file.as_str(), "only its owner can read it (mode 0600)")
        };

        format!(
            "Saved the catalog, {}, {} and {} in {place}.\n\
             The file has private keys and password hashes, so {protection}.\n\
             Copy it to a safe place on another machine.\n{}{}",
            format_count(self.users as u64, "user", "users"),
            format_count(self.certificates as u64, "certificate", "certificates"),
            format_count(self.bans as u64, "ban", "bans"),
            describe_files(
                "Also keep your catalog.toml, your static files, and these files of each machine",
                self.files
            ),
            format_warnings(self.warnings),
        )
    }
}

/// Saves a backup in a file. A backup with warnings or an empty catalog never replaces a file, even with `force`.
fn save(file: &Path, BackupResponse { backup, warnings }: &BackupResponse, force: bool) -> Result<(), CliError> {
    let doubt = match warnings.first() {
        Some(warning) => Some(warning.as_str()),
        None if backup.catalog.is_empty() => Some("The catalog is empty."),
        None => None,
    };
    if let Some(doubt) = doubt
        && force
        && file.exists()
    {
        let message = format!(
            "{} is not replaced, because it may be the better backup. {doubt}",
            file.display()
        );
        return Err(CliError::new(message, "Choose another name."));
    }

    write_file(file, &file::encode(backup), force).map_err(|error| {
        let hint = secret_file::hint(&error, "Choose another name, or add --force to replace the file.");
        CliError::new(format_args!("Cannot write {}: {error}", file.display()), hint)
    })
}

/// Writes a new file. An existing one is replaced only with `force`, and only when the new one is complete.
fn write_file(path: &Path, text: &str, force: bool) -> io::Result<()> {
    if !force {
        return secret_file::create(path, text);
    }
    if path.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    secret_file::replace(path, text)
}

fn describe_files(heading: &str, files: &[String]) -> String {
    let lines: String = files
        .iter()
        .map(|file| format!("  {}\n", file.replace(char::is_control, "?")))
        .collect();
    if lines.is_empty() {
        lines
    } else {
        format!("{heading}:\n{lines}")
    }
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Run it with sudo on a machine that has listeners. It replaces the catalog with its shared settings, and adds \
users, certificates, bans, drains and moves of nodes. Newer certificates, newer moves and other users stay. Then \
it names the machines that lack something for the shared settings. It can be run again.")]
pub(crate) struct RestoreArgs {
    /// A file of `evenkeel backup`; - for standard input
    file: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Check the file, show the difference and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel restore`: shows what the backup would change, asks for confirmation if the cluster could lose
/// something, and writes the changes.
pub(crate) async fn restore(args: &RestoreArgs) -> Result<(), CliError> {
    let request = &args.request;
    let mut backup = read_file(&args.file)?;
    let api = &request.api;
    let cluster_state = api.call_at_command_socket(&GetBackup {}).await?.read_verbatim()?.backup;
    let current_catalog = api.call(&GetCatalog {}).await?.read()?;
    limit_counts::keep_meaning(&mut backup.catalog, &cluster_state.catalog);

    let (compared, has_new_hazards) = compare_with_backup(request, &backup).await?;
    let DiffResponse {
        difference, warnings, ..
    } = compared;
    let runtime_state = missing_runtime_state(&backup, &cluster_state, sys::wall_now_ms());
    let runtime_lines = describe_runtime_state(&runtime_state);
    let mut body = CatalogRequest::new(backup.catalog.clone());
    body.restore = has_new_hazards;
    // A peer of 0.3 would reject the key.
    if !runtime_state.is_empty() && cluster_state.runtime_state.is_some() {
        body.runtime_state = Some(Box::new(runtime_state.clone()));
    }
    let put_catalog = PutCatalog {
        body: body.with_text(backup.source_text.clone()),
    };

    let changes_text = backup.source_text.is_some() && backup.source_text != cluster_state.source_text;
    let changes_catalog = changes_text || !difference.is_empty() || !runtime_state.is_empty();
    let text_line = if changes_text {
        "~ the text of the catalog\n"
    } else {
        ""
    };
    let plan = RestorePlan::new(&backup, &cluster_state, sys::wall_now_ms());
    let preview = format!(
        "{difference}{text_line}{runtime_lines}{}{}",
        plan.describe(),
        format_warnings(&warnings)
    );

    let mut result = json!({ "changed": false, "difference": difference, "entries": plan, "warnings": warnings });
    if !runtime_state.is_empty() {
        result["runtime_state"] = json!(runtime_state);
    }
    if !changes_catalog && plan.is_empty() {
        let survey = PeerSurvey::status(api, &backup.catalog, true).await;
        let text = preview + "No changes: the cluster has all of it\n" + &survey.add_to(&mut result, "peers");
        return request.print(&result, &text);
    }
    if args.dry_run {
        return request.print(&result, &preview);
    }

    check_catalog_is_writable(request, changes_catalog).await?;

    // A new cluster has nothing to lose, even if an interrupted restore has already written some of the entries.
    let loses_nothing = cluster_state.catalog.is_empty() && plan.only_adds();
    let mut unprinted_warnings = String::new();
    if loses_nothing {
        // The difference would be the whole catalog, which says little.
        print_preview(request, &format!("+ the catalog\n{runtime_lines}{}", plan.describe()))?;
        unprinted_warnings = format_warnings(&warnings);
    } else {
        print_preview(request, &preview)?;
        if !args.yes {
            let backup_time = backup.at.replace(char::is_control, "?");
            confirm(request, &format!("Restore the backup of {backup_time}?"))?;
        }
    }

    // Certificates and users come first. With only the catalog, the cluster would order certificates and reject logins.
    write_entries(request, &plan).await?;
    if changes_catalog {
        result["written"] = write_catalog(request, &put_catalog, current_catalog.etag).await?;
    }
    if !runtime_state.is_empty() && result["written"]["applied"] == true {
        warn_of_unrestored_state(request, &backup).await?;
    }
    result["changed"] = true.into();

    print_restored(request, &backup, result, &unprinted_warnings).await
}

/// Compares the catalog with that of a backup. Also returns true if the peer takes it only as a restore.
async fn compare_with_backup(request: &RequestArgs, backup: &Backup) -> Result<(DiffResponse, bool), CliError> {
    // A peer that refuses no hazards rejects the key `restore`, so it is sent only where it is needed.
    match request_difference(request, backup, false).await {
        Ok(compared) => Ok((compared, false)),
        Err(error) => match request_difference(request, backup, true).await {
            Ok(compared) => Ok((compared, true)),
            Err(_) => Err(error),
        },
    }
}

async fn request_difference(request: &RequestArgs, backup: &Backup, restore: bool) -> Result<DiffResponse, CliError> {
    let mut body = CatalogRequest::new(backup.catalog.clone());
    body.restore = restore;
    request.api.call(&DiffCatalog { body }).await?.read_verbatim()
}

/// Writes the catalog and returns the receipt. Prints the one warning that the preview cannot have.
async fn write_catalog(request: &RequestArgs, catalog: &PutCatalog, etag: Option<Etag>) -> Result<Value, CliError> {
    let receipt = request.api.call_if_match(catalog, etag).await?.json;

    let warnings = receipt["warnings"].as_array().into_iter().flatten();
    for warning in warnings.filter_map(Value::as_str) {
        if warning.starts_with(TEXT_NOT_STORED) {
            report_progress(format_args!("warning: {warning}"));
        }
    }
    Ok(receipt)
}

/// Names the moves and drains that the cluster still lacks, because a leader of 0.3 ignores them.
async fn warn_of_unrestored_state(request: &RequestArgs, backup: &Backup) -> Result<(), CliError> {
    let response: BackupResponse = request
        .api
        .call_at_command_socket(&GetBackup {})
        .await?
        .read_verbatim()?;
    let missing = missing_runtime_state(backup, &response.backup, sys::wall_now_ms());
    if !missing.is_empty() {
        report_progress(format_args!(
            "warning: The cluster has not taken these entries. Upgrade all peers, and run the command again:\n{}",
            describe_runtime_state(&missing).trim_end()
        ));
    }
    Ok(())
}

/// Prints the result of a restore, with the files and settings that machines still lack.
async fn print_restored(
    request: &RequestArgs,
    backup: &Backup,
    mut result: Value,
    warnings: &str,
) -> Result<(), CliError> {
    let is_applied = result["written"]["applied"].as_bool().unwrap_or(true);
    let survey = PeerSurvey::status(&request.api, &backup.catalog, is_applied).await;
    let answers = survey.add_to(&mut result, "peers");

    let files = describe_files(
        &format!("It does not have these files of {}", backup.peer),
        &backup.files,
    );
    request.print(&result, &format!("Restored the backup.\n{files}{warnings}{answers}"))
}

/// Prints what a restore is about to change, unless the output is JSON.
fn print_preview(request: &RequestArgs, preview: &str) -> io::Result<()> {
    if request.json {
        return Ok(());
    }
    write!(io::stdout(), "{preview}")
}

/// Returns an error if the restore changes the catalog, but there is no leader.
async fn check_catalog_is_writable(request: &RequestArgs, changes_catalog: bool) -> Result<(), CliError> {
    let election = request.api.call(&GetLeader {}).await?.read()?;
    if changes_catalog && election.leader.is_none() {
        return Err(CliError::new(
            "Nothing was changed, because there is no leader",
            election.hint_without_leader(),
        ));
    }
    Ok(())
}

fn read_file(path: &Path) -> Result<Backup, CliError> {
    let is_piped = is_standard_stream(path);
    let name = if is_piped {
        "the standard input".into()
    } else {
        path.to_string_lossy()
    };
    let refuse = |why: &dyn std::fmt::Display, hint: &str| {
        CliError::new(
            format_args!("Cannot restore {name}: {why}"),
            format_args!("Nothing was changed. {hint}"),
        )
    };
    if is_piped && io::stdin().is_terminal() {
        return Err(refuse(&"it is a terminal", "Redirect the input, or name a file."));
    }

    let mut bytes = Zeroizing::new(Vec::new());
    let read = if is_piped {
        io::stdin().take(FILE_BYTES_MAX).read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
    };
    read.map_err(|error| refuse(&error, "Check the name, and run the command with sudo."))?;
    file::decode(&bytes).map_err(|error| refuse(&error, "Use another copy, or the version that has written it."))
}

/// Sends the entries of the plan to the cluster, in parts that each fit into one request.
async fn write_entries(request: &RequestArgs, plan: &RestorePlan) -> Result<(), CliError> {
    let secret_parts = plan.secrets.chunks(SECRETS_PER_REQUEST).map(|chunk| RestoreEntries {
        secrets: chunk.to_vec(),
        ..RestoreEntries::default()
    });
    let ban_parts = plan.bans.chunks(BANS_PER_REQUEST).map(|chunk| RestoreEntries {
        bans: chunk.to_vec(),
        ..RestoreEntries::default()
    });
    let mut parts: Vec<RestoreEntries> = secret_parts.chain(ban_parts).collect();

    // A small restore has up to two parts: one with secrets and one with bans.
    let is_large_restore = parts.len() > 2;
    if !plan.private_regions.is_empty() {
        parts.push(RestoreEntries {
            private_regions: plan.private_regions.clone(),
            ..RestoreEntries::default()
        });
    }

    for (number, part) in (1..).zip(&parts) {
        if is_large_restore {
            report_progress(format_args!("Writing part {number} of {}", parts.len()));
        }
        let warnings = request.api.call(part).await?.read()?;
        for warning in warnings {
            report_progress(format_args!("warning: {warning}"));
        }
    }
    Ok(())
}
