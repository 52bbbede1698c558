//! `evenkeel check`: validates the settings and prints their errors, or the resulting values. Starts nothing.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};

use crate::api::client::error::CliError;
use crate::api::client::table::{Column, format_table};
use crate::config::{
    self, DocumentError, FileKind, LoadedSettings, Setting, SettingsError, SettingsFlags, SettingsSources,
};
use crate::peer::PeerSettings;

#[derive(Clone, Debug, Args)]
#[command(after_help = CHECK_HELP)]
pub(super) struct CheckArgs {
    /// The settings file of a peer, or a file with only the catalog
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Print every setting with its value and origin; defaults of nodes, servers and routes are left out
    #[arg(long)]
    values: bool,
    /// Print one JSON object, for scripts
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    over_file: SettingsFlags,
}

const CHECK_HELP: &str = "\
Environment variables and flags override the file, as for `evenkeel run`.

With --json, the output is always one object with these fields:
  ok          true if the settings are valid
  file        path of the file, as given
  data_dir    data folder of the peer; null if there are errors
  faults      list of errors: origin, key, found, wrong, allowed, hint
  unlisted    number of further errors that are not listed
  shape_only  true if a syntax error prevented all other checks
  warnings    list of probable mistakes: origin, key, message
  values      list of settings: key, value, origin; null without --values, or with errors";

pub(super) fn check(args: &CheckArgs, color: bool) -> Result<(), CliError> {
    let sources = SettingsSources::of_process(Some(args.file.clone()), args.over_file.clone());
    let file = args.file.display().to_string();
    let kind = FileKind::of_file(&args.file);
    let checked = config::load_as(kind, &sources);

    let mut out = io::stdout().lock();
    if args.json {
        writeln!(out, "{}", check_result_json(&file, &checked, args.values))?;
        return checked.map(drop).map_err(|_| CliError::printed_settings_error());
    }

    let loaded = checked.map_err(|refused| CliError::Settings(refused.to_string()))?;
    for warning in &loaded.warnings {
        writeln!(out, "warning: {warning}")?;
    }
    if args.values {
        writeln!(out, "{}", values_table(&loaded.values, color))?;
    }

    let catalog = &loaded.settings.peer.catalog;
    if let Some(acme) = catalog.acme() {
        for certificate in catalog.certificates() {
            for record in certificate.dns_records(acme) {
                writeln!(
                    out,
                    "A certificate needs [dns] on the peers, and this DNS record: {record}"
                )?;
            }
        }
    }

    Ok(write!(out, "{}", summary(&file, kind, &loaded.settings.peer))?)
}

/// Says what a valid file contains, and how its pools and routes take effect.
fn summary(file: &str, kind: FileKind, peer: &PeerSettings) -> String {
    let listeners = peer.proxy.listeners.len();
    let pools = peer.catalog.pools().len();
    let nodes = peer.catalog.nodes().count();
    let routes = peer.catalog.routes().len();

    if kind == FileKind::Catalog && listeners == 0 {
        return format!(
            "{file} is a valid catalog: pools {pools}, nodes {nodes}, routes {routes}\nTo use it, run `evenkeel apply \
                {file}`.\n"
        );
    }

    let notice = if peer.follow_file {
        ""
    } else if peer.desired.is_empty() {
        "Pools and routes come from the catalog: `evenkeel apply catalog.toml` changes them.\n"
    } else {
        "The pools and routes in this file only start a new cluster. Later edits need `evenkeel apply`.\n"
    };
    let data_folder = escape_control(&peer.data_dir.display().to_string());
    format!("{file} is valid: listeners {listeners}, pools {pools}, nodes {nodes}\ndata folder {data_folder}\n{notice}")
}

/// Creates the JSON output of `evenkeel check`, which has the same structure with and without errors.
fn check_result_json(file: &str, checked: &Result<LoadedSettings, SettingsError>, with_values: bool) -> Value {
    let no_faults = DocumentError::default();
    let (faults, warnings) = match checked {
        Ok(loaded) => (&no_faults, &loaded.warnings),
        Err(refused) => (&refused.faults, &refused.warnings),
    };
    let values = match checked {
        Ok(loaded) if with_values => Some(&loaded.values),
        _ => None,
    };

    json!({
        "ok": checked.is_ok(),
        "file": file,
        "faults": faults.faults,
        "unlisted": faults.unlisted,
        "shape_only": faults.shape_only,
        "warnings": warnings,
        "values": values,
        "data_dir": checked.as_ref().ok().map(|loaded| &loaded.settings.peer.data_dir),
    })
}

const VALUE_COLUMNS: [Column<Setting>; 3] = [
    ("SETTING", |setting| setting.key.clone()),
    ("VALUE", |setting| escape_control(&setting.value)),
    ("ORIGIN", |setting| setting.origin.to_string()),
];

fn values_table(values: &[Setting], color: bool) -> String {
    format_table(&VALUE_COLUMNS, values, color)
}

/// Escapes control characters in a text from a settings file, because they could move the cursor of the terminal.
pub(super) fn escape_control(text: &str) -> String {
    text.chars()
        .map(|c| {
            if c.is_control() {
                c.escape_default().to_string()
            } else {
                c.to_string()
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SettingsFlags;

    const REGION: (&str, &str) = ("REGIONAL_ENDPOINTS", "us:https://us.example.com");

    fn load_settings(environment: &[(&str, &str)]) -> Result<LoadedSettings, SettingsError> {
        let flags = SettingsFlags {
            id: Some("ams-1".to_owned()),
            ..SettingsFlags::default()
        };
        config::load(&SettingsSources {
            environment: environment.iter().copied().collect(),
            flags,
            ..SettingsSources::default()
        })
    }

    #[test]
    fn the_json_report_has_the_same_fields_with_and_without_errors() {
        let valid = check_result_json("a.toml", &load_settings(&[REGION]), false);
        let expected = json!({
            "ok": true, "file": "a.toml", "faults": [], "unlisted": 0, "shape_only": false, "warnings": [],
            "values": null, "data_dir": "evenkeel-ams-1"
        });
        assert_eq!(valid, expected);

        let invalid = check_result_json("a.toml", &load_settings(&[REGION, ("LOG_LEVEL", "loud")]), true);
        let names = |report: &Value| report.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        assert_eq!(names(&invalid), names(&valid));
        assert_eq!((&invalid["ok"], &invalid["values"]), (&json!(false), &Value::Null));
        let fault = &invalid["faults"][0];
        assert_eq!(
            names(fault),
            ["allowed", "found", "hint", "key", "origin", "wrong"],
            "no field is missing"
        );
        assert_eq!(fault["origin"], json!({"from": "environment", "name": "LOG_LEVEL"}));
    }

    #[test]
    fn values_are_listed_with_their_origin() {
        let settings = load_settings(&[REGION, ("EVENKEEL_LOG_LEVEL", "debug")]);
        let output = check_result_json("a.toml", &settings, true);
        let value = |key: &str| {
            let values = output["values"].as_array().unwrap();
            values
                .iter()
                .find(|value| value["key"] == key)
                .unwrap_or_else(|| panic!("{key} is not in {output}"))
                .clone()
        };
        assert_eq!(value("peer.id")["origin"], json!({"from": "flag", "name": "--id"}));
        assert_eq!(value("log.level")["value"], "\"debug\"");
        assert_eq!(
            value("log.level")["origin"],
            json!({"from": "environment", "name": "EVENKEEL_LOG_LEVEL"})
        );
        assert_eq!(value("log.format")["origin"], json!({"from": "default"}));

        let table = values_table(&settings.unwrap().values, false);
        let row = |key: &str| {
            let line = table
                .lines()
                .find(|line| line.starts_with(key))
                .unwrap_or_else(|| panic!("{key}: {table}"));
            line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(row("SETTING"), ["SETTING", "VALUE", "ORIGIN"]);
        assert_eq!(row("peer.id"), ["peer.id", "\"ams-1\"", "flag", "--id"]);
        assert_eq!(
            row("log.level"),
            ["log.level", "\"debug\"", "environment", "EVENKEEL_LOG_LEVEL"]
        );
    }

    #[test]
    fn control_characters_in_values_are_escaped() {
        assert_eq!(escape_control("\"query:a\u{1b}[2J\""), "\"query:a\\u{1b}[2J\"");
    }
}
