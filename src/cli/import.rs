//! `evenkeel import`: translates a configuration of nginx or HAProxy to files. Needs no peer, and applies nothing.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use evenkeel_import::{DirectiveVerdict, ImportFinding, Translation, TranslationError};
use serde_json::{Value, json};

use super::check::escape_control;
use crate::api::client::error::{CliError, FAILED};
use crate::config;

const CATALOG_FILE: &str = "catalog.toml";
const SETTINGS_FILE: &str = "settings.toml";
/// Maximum number of places that are printed for one message.
const PLACES_SHOWN_MAX: usize = 5;

#[derive(Clone, Debug, Args)]
#[command(after_help = IMPORT_HELP)]
pub(super) struct ImportArgs {
    /// nginx.conf, a file with server blocks, the output of `nginx -T`, or haproxy.cfg; - is the standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The folder for catalog.toml and settings.toml; existing files are never replaced
    #[arg(long, short, value_name = "FOLDER", default_value = "imported")]
    output: PathBuf,
    /// Print one JSON object, for scripts
    #[arg(long)]
    json: bool,
}

const IMPORT_HELP: &str = "\
Exits with 1 if a directive is unsupported. The files are still written. A block with a lost access rule refuses all \
requests.

With --json, the output is one object with these fields:
  ok          true if nothing is unsupported, and the catalog is valid
  program     nginx or haproxy
  catalog     path of the file with sites, pools and routes
  settings    path of the file with listeners, folders and TLS profiles
  findings    list of differences: verdict, file, line, directive, message, refuses, requests, changes
  directives  list of all directives: file, line, directive, verdict
  faults      list of errors in the catalog, as for `evenkeel check`";

pub(super) fn import(args: &ImportArgs) -> Result<(), CliError> {
    let translation = translate(&args.file).map_err(|error| {
        let message = format!("Cannot import {}: {error}", args.file.display());
        CliError::new(escape_control(&message), hint_for(&error))
    })?;

    let [catalog, settings] = [CATALOG_FILE, SETTINGS_FILE].map(|name| args.output.join(name));
    write_files(
        &args.output,
        [(&catalog, &translation.catalog), (&settings, &translation.settings)],
    )?;

    // The translation does not know all limits of a catalog.
    let has_catalog = translation.catalog.lines().any(|line| line.starts_with('['));
    let faults = match has_catalog.then(|| config::read_catalog_sections(&catalog)) {
        Some(Ok(sections)) => sections.other_faults,
        Some(Err(error)) => error.faults,
        None => Vec::new(),
    };
    let is_complete = faults.is_empty() && count(&translation, DirectiveVerdict::Unsupported) == 0;

    let mut out = io::stdout().lock();
    if args.json {
        let result = json!({
            "ok": is_complete,
            "program": translation.program,
            "catalog": catalog,
            "settings": settings,
            "findings": translation.findings,
            "directives": directives_json(&translation),
            "faults": faults,
        });
        writeln!(out, "{result}")?;
    } else {
        write!(out, "{}", findings_text(&translation))?;
        for fault in &faults {
            writeln!(out, "Correct this in the catalog: {fault}\n")?;
        }
        write!(out, "{}", summary(&translation, &catalog, &settings))?;
    }

    if is_complete {
        Ok(())
    } else {
        Err(CliError::Reported(FAILED))
    }
}

fn translate(path: &Path) -> Result<Translation, TranslationError> {
    if path == Path::new("-") {
        return evenkeel_import::translate(Path::new("standard input"), io::stdin().lock());
    }

    let file = File::open(path).map_err(|error| TranslationError::Unreadable(error.to_string()))?;
    evenkeel_import::translate(path, file)
}

fn hint_for(error: &TranslationError) -> &'static str {
    match error {
        TranslationError::Unreadable(_) => {
            "Name a text file that you can read, such as /etc/nginx/nginx.conf or /etc/haproxy/haproxy.cfg."
        }
        TranslationError::Syntax { .. } | TranslationError::IncludeCircle(_) => {
            "Correct that line. `nginx -t` or `haproxy -c -f FILE` checks the file."
        }
        TranslationError::TooLarge | TranslationError::TooMany { .. } => "Import the configuration in parts.",
        TranslationError::Empty => "Name the main file, or run `sudo nginx -T | evenkeel import -`.",
    }
}

/// Writes new files that only their owner can read, because headers may have secrets.
fn write_files(folder: &Path, files: [(&PathBuf, &String); 2]) -> Result<(), CliError> {
    let hint = "Name another folder with --output.";
    if let Some((path, _)) = files.iter().find(|(path, _)| path.symlink_metadata().is_ok()) {
        return Err(CliError::new(
            format!("{} exists already, and was not changed", path.display()),
            hint,
        ));
    }

    for (path, text) in files {
        let created = fs::create_dir_all(folder)
            .and_then(|()| OpenOptions::new().write(true).create_new(true).mode(0o600).open(path));
        let written = created.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| CliError::new(format!("Cannot write {}: {error}", path.display()), hint))?;
    }
    Ok(())
}

fn count(translation: &Translation, verdict: DirectiveVerdict) -> usize {
    let on_directives = translation
        .verdicts
        .iter()
        .filter(|(_, found)| *found == verdict)
        .count();
    let has_finding = translation
        .findings
        .iter()
        .any(|finding| finding.verdict == verdict && finding.directive.is_some());
    // A block that the file only implies has no verdict of its own.
    on_directives.max(usize::from(has_finding))
}

fn directives_json(translation: &Translation) -> Vec<Value> {
    let entries = translation.verdicts.iter();
    let with_verdicts = entries.map(|(name, verdict)| json!({ "file": name.file, "line": name.line, "directive": name.directive, "verdict": verdict }));
    with_verdicts.collect()
}

fn findings_text(translation: &Translation) -> String {
    let heading_of = |finding: &ImportFinding| match finding.verdict {
        _ if finding.refuses => "Unsupported, so these blocks refuse all requests:",
        DirectiveVerdict::Unsupported => "Unsupported:",
        _ if finding.directive.is_some() => "Different:",
        _ => "Different, although no line says so:",
    };

    let mut findings: Vec<&ImportFinding> = translation.findings.iter().collect();
    findings.sort_by_key(|finding| {
        (
            !finding.refuses,
            std::cmp::Reverse(finding.verdict),
            finding.directive.is_none(),
            &finding.message,
        )
    });

    let mut text = String::new();
    for section in findings.chunk_by(|one, next| heading_of(one) == heading_of(next)) {
        text += &format!("{}\n", heading_of(section[0]));
        for group in section.chunk_by(|one, next| one.message == next.message) {
            let names: Vec<_> = group.iter().filter_map(|finding| finding.directive.as_ref()).collect();
            // A lost rule is always listed.
            let shown = if group[0].verdict == DirectiveVerdict::Unsupported {
                names.len()
            } else {
                PLACES_SHOWN_MAX
            };
            for name in names.iter().take(shown) {
                text += &format!(
                    "  {}\n",
                    escape_control(&format!("{}:{}: {}", name.file, name.line, name.directive))
                );
            }
            if names.len() > shown {
                text += &format!("  and {} more, see --json\n", names.len() - shown);
            }

            let indent = if names.is_empty() { "  - " } else { "      " };
            text += &format!("{indent}{}\n", escape_control(&group[0].message));
        }
        text.push('\n');
    }
    text
}

fn summary(translation: &Translation, catalog: &Path, settings: &Path) -> String {
    let [translated, unnecessary, different, unsupported] = [
        DirectiveVerdict::Translated,
        DirectiveVerdict::Unnecessary,
        DirectiveVerdict::Different,
        DirectiveVerdict::Unsupported,
    ]
    .map(|verdict| count(translation, verdict));
    let catalog = catalog.display();
    let settings = settings.display();

    format!(
        "Directives of {}: translated {translated}, unnecessary {unnecessary}, different {different}, unsupported {unsupported}\n\
         Nothing was applied. Read {catalog} and {settings}, and then:\n  \
         1. On each machine, copy the sections of {settings} into evenkeel.toml. If it has a listener with the same\n     \
         name, add the keys and certificates to that one. Let the user of the service read the files that they\n     \
         name, and run `sudo evenkeel reload`.\n  \
         2. For a new cluster, run `sudo evenkeel apply {catalog}`. That replaces the whole catalog.\n     \
         To keep the sites that you have, run `sudo evenkeel edit`, and paste the file at the end.\n",
        translation.program
    )
}
