//! `evenkeel context`: named connections to clusters, stored in a file of the user. They contain paths of password and
//! token files, but not the secrets.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use evenkeel_core::sys::{self, ReplaceOptions, decode_text};
use serde::{Deserialize, Serialize};

use super::address::ApiAddress;
use super::connection::ConnectionOptionsError;
use super::error::CliError;
use super::table::{Column, format_table};
use crate::api::tokens::saved::{is_saved_token, remove_saved_token, save_token_from_stdin};
use crate::config;

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  evenkeel context set prod --api https://10.0.0.1:8080 --user ada --ca-file prod-ca.pem
  evenkeel context set team --api https://lb.example.com --token-stdin
  evenkeel context set test --api 127.0.0.1:8081
  evenkeel context use prod
  evenkeel nodes --context test"
)]
pub(crate) struct ContextArgs {
    /// Print JSON, for scripts
    #[arg(long)]
    json: bool,
    #[command(subcommand)]
    command: Option<ContextCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum ContextCommand {
    /// Add or replace a context
    Set(SetContextArgs),
    /// Set the default context
    Use {
        /// Name of the context
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Remove a context
    Remove {
        /// Name of the context
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Clone, Debug, Args)]
struct SetContextArgs {
    /// Name of the context
    #[arg(value_name = "NAME")]
    name: String,
    /// A peer's API: host:port, https://host:port or unix:/path
    #[arg(long, value_name = "ADDRESS")]
    api: Option<ApiAddress>,
    /// The user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// File with the user's password; default: EVENKEEL_PASSWORD or a prompt
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    /// A file with a token, instead of a user
    #[arg(long, value_name = "FILE", conflicts_with = "user")]
    token_file: Option<PathBuf>,
    /// Read a token from standard input or a prompt, and save it in a file that only you can read
    #[arg(long, conflicts_with_all = ["user", "password_file", "token_file"])]
    token_stdin: bool,
    /// PEM file with the certificate of the API or of its CA
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

/// A context: the API address and login that commands use for a cluster.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SavedContext {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) api: Option<ApiAddress>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) password_file: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token_file: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca_file: Option<PathBuf>,
}

impl SavedContext {
    /// Returns true if the token is from `--token-stdin`, so that the user may have no other copy.
    pub(super) fn has_saved_token(&self) -> bool {
        match (config::user_file_path("contexts.toml"), &self.token_file) {
            (Some(file), Some(token_file)) => is_saved_token(&file, token_file),
            _ => false,
        }
    }
}

/// All contexts that this user has saved.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SavedContexts {
    /// Name of the context that commands use by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    #[serde(default)]
    context: BTreeMap<String, SavedContext>,
}

impl SavedContexts {
    /// Reads the contexts of this user; empty if there is no file.
    pub(crate) fn read() -> Result<Self, ConnectionOptionsError> {
        let Some(file) = config::user_file_path("contexts.toml") else {
            return Ok(Self::default());
        };
        Self::read_from(&file)
    }

    fn read_from(file: &Path) -> Result<Self, ConnectionOptionsError> {
        let cannot = |error: &dyn std::fmt::Display| {
            let hint = "Correct the file, or remove it and create contexts with `evenkeel context set`.";
            ConnectionOptionsError::new(format_args!("Cannot read {}: {error}", file.display()), hint)
        };
        match std::fs::read(file) {
            Ok(bytes) => {
                let text = decode_text(&bytes).map_err(|error| cannot(&error))?;
                toml::from_str(&text).map_err(|error| cannot(&error))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(cannot(&error)),
        }
    }

    /// Returns the context with this name, or without a name the default one. Empty if there is no default context.
    pub(crate) fn select(&self, name: Option<&str>) -> Result<SavedContext, ConnectionOptionsError> {
        let Some(name) = name.or(self.current.as_deref()) else {
            return Ok(SavedContext::default());
        };
        self.context.get(name).cloned().ok_or_else(|| {
            let contexts: Vec<&str> = self.context.keys().map(String::as_str).collect();
            let hint = match &contexts[..] {
                [] => "There are no contexts yet. `evenkeel context set NAME --api ADDRESS` creates one.".to_owned(),
                contexts => format!("Existing contexts: {}", contexts.join(", ")),
            };
            ConnectionOptionsError::new(format_args!("Context {name:?} does not exist"), &hint)
        })
    }

    fn check_exists(&self, name: &str) -> Result<(), ConnectionOptionsError> {
        self.select(Some(name))?;
        Ok(())
    }

    /// Deletes the saved tokens of these contexts, unless one of the `remaining` contexts uses them.
    fn remove_unused_tokens(&self, remaining: &Self, file: &Path) -> Result<(), CliError> {
        for token_file in self.token_files() {
            if !remaining.token_files().any(|used| used == token_file) {
                remove_saved_token(file, token_file)?;
            }
        }
        Ok(())
    }

    fn token_files(&self) -> impl Iterator<Item = &Path> {
        self.context
            .values()
            .filter_map(|context| context.token_file.as_deref())
    }

    fn write(&self, file: &Path) -> io::Result<()> {
        if let Some(folder) = file.parent() {
            std::fs::create_dir_all(folder)?;
        }
        let text = toml::to_string(self).map_err(io::Error::other)?;
        // The rename replaces the file atomically, because another command may read it at the same time.
        let temporary = file.with_extension("new");
        sys::replace_file(file, &temporary, ReplaceOptions::default(), |new| {
            new.write_all(text.as_bytes())
        })
    }
}

/// Runs `evenkeel context` and its subcommands.
pub(crate) fn context(args: &ContextArgs, color: bool) -> Result<(), CliError> {
    let to_cli_error = |ConnectionOptionsError { message, hint }| CliError::new(message, hint);
    let file = config::user_file_path("contexts.toml").ok_or_else(|| {
        CliError::new(
            "Cannot find the configuration folder of this user",
            "Set HOME or XDG_CONFIG_HOME, or use --api and --user.",
        )
    })?;
    let before = SavedContexts::read_from(&file).map_err(to_cli_error)?;
    let mut contexts = before.clone();

    let mut out = io::stdout().lock();
    let message = match &args.command {
        None => return Ok(out.write_all(contexts_text(&contexts, args.json, color).as_bytes())?),
        Some(ContextCommand::Set(options)) => {
            let name = &options.name;
            let mut context = build_context(options)?;
            let note = match before.context.get(name) {
                Some(old) if old.has_saved_token() => keep_or_replace_token(options, old, &mut context)?,
                _ => "",
            };
            if options.token_stdin {
                context.token_file = Some(save_token_from_stdin(&file)?);
            }
            contexts.context.insert(name.clone(), context);
            contexts.current.get_or_insert_with(|| name.clone());
            format!("Context {name} saved{note}")
        }
        Some(ContextCommand::Use { name }) => {
            contexts.check_exists(name).map_err(to_cli_error)?;
            contexts.current = Some(name.clone());
            format!("Switched to context {name}")
        }
        Some(ContextCommand::Remove { name }) => {
            contexts.check_exists(name).map_err(to_cli_error)?;
            contexts.context.remove(name);
            if contexts.current.as_ref() == Some(name) {
                contexts.current = None;
            }
            format!("Context {name} removed")
        }
    };

    if let Err(error) = contexts.write(&file) {
        contexts.remove_unused_tokens(&before, &file)?;
        return Err(CliError::new(
            format_args!("Cannot write {}: {error}", file.display()),
            "The contexts were not changed.",
        ));
    }
    before.remove_unused_tokens(&contexts, &file)?;
    Ok(writeln!(out, "{message}")?)
}

/// Builds the context that `evenkeel context set` saves. Its paths are absolute, so that they work from every folder.
fn build_context(options: &SetContextArgs) -> io::Result<SavedContext> {
    let absolute = |file: &Option<PathBuf>| file.as_ref().map(std::path::absolute).transpose();
    Ok(SavedContext {
        api: options.api.clone(),
        user: options.user.clone(),
        password_file: absolute(&options.password_file)?,
        token_file: absolute(&options.token_file)?,
        ca_file: absolute(&options.ca_file)?,
    })
}

/// Completes the context that replaces one with a saved token. Returns the end of the command's message.
fn keep_or_replace_token(
    options: &SetContextArgs,
    old: &SavedContext,
    new: &mut SavedContext,
) -> Result<&'static str, CliError> {
    let name = &options.name;
    let has_other_file = new.token_file.is_some() && new.token_file != old.token_file;
    if options.token_stdin || new.user.is_some() || has_other_file {
        if new.api.is_none()
            && let Some(address) = &old.api
        {
            return Err(CliError::new(
                format_args!("Context {name} was not changed, because the new login has no address"),
                format_args!("Add --api {address}, and --ca-file if the address needs it."),
            ));
        }
        return Ok("; the new login replaces its saved token");
    }

    if new.api.is_some() && new.api != old.api {
        return Err(CliError::new(
            format_args!("Context {name} was not changed, because its saved token is for another address"),
            format_args!("Add --token-stdin, or delete the token with `evenkeel context remove {name}`."),
        ));
    }

    new.api.clone_from(&old.api);
    new.token_file.clone_from(&old.token_file);
    Ok("; it keeps its address and its token")
}

/// A row in the list of contexts: the name, the context, and whether commands use it by default.
type ContextRow<'c> = (&'c str, &'c SavedContext, bool);

fn contexts_text(contexts: &SavedContexts, json: bool, color: bool) -> String {
    if json {
        return format!("{}\n", serde_json::to_string_pretty(contexts).unwrap_or_default());
    }
    if contexts.context.is_empty() {
        return "No contexts. Example: `evenkeel context set prod --api https://10.0.0.1:8080 --user ada`\n".to_owned();
    }

    let columns: [Column<ContextRow<'_>>; 3] = [
        ("CONTEXT", |(name, _, is_current)| {
            format!("{name}{}", if *is_current { " *" } else { "" })
        }),
        ("API", |(_, context, _)| {
            context
                .api
                .as_ref()
                .map_or("this machine".to_owned(), ToString::to_string)
        }),
        ("LOGIN", |(_, context, _)| match (&context.user, &context.token_file) {
            (_, Some(file)) => format!("token in {}", file.display()),
            (Some(user), None) => user.clone(),
            (None, None) => "-".to_owned(),
        }),
    ];

    let is_current = |name| contexts.current.as_ref() == Some(name);
    let rows = contexts
        .context
        .iter()
        .map(|(name, context)| (name.as_str(), context, is_current(name)));
    let rows: Vec<ContextRow<'_>> = rows.collect();
    format_table(&columns, &rows, color)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_contexts_are_read_back_and_selected() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("evenkeel/contexts.toml");
        assert_eq!(
            SavedContexts::read_from(&file).unwrap().select(None).unwrap(),
            SavedContext::default()
        );
        let prod = SavedContext {
            api: Some("https://10.0.0.1:8080".parse().unwrap()),
            user: Some("ada".to_owned()),
            ..SavedContext::default()
        };
        let saved = SavedContexts {
            current: Some("prod".to_owned()),
            context: [("prod".to_owned(), prod.clone())].into(),
        };
        saved.write(&file).unwrap();
        let read = SavedContexts::read_from(&file).unwrap();
        assert_eq!(
            (read.select(None).unwrap(), read.select(Some("prod")).unwrap()),
            (prod.clone(), prod)
        );
        assert!(read.select(Some("test")).unwrap_err().hint.contains("prod"));
        std::fs::write(&file, "current = 7").unwrap();
        assert!(
            SavedContexts::read_from(&file)
                .unwrap_err()
                .hint
                .contains("Correct the file")
        );
    }
}
