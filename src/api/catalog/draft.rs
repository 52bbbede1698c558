//! The file that `evenkeel edit` opens, and beside it the text from which the edit began.
//!
//! Both are on disk before the editor starts, and only [`CatalogDraft::remove`] deletes them, so they outlast a crash.

use std::fmt::Display;
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use evenkeel_core::model::bounds::SETTINGS_FILE_BYTES_MAX;
use evenkeel_core::sys::{self, ReplaceOptions, Rng, decode_text, read_bounded};

use super::command::printable_lines;
use crate::api::client::{ApiConnection, CliError};
use crate::config::catalog_text::with_complete_lines;

const FOLDER_PREFIX: &str = "evenkeel-edit-";
/// The start of the lines in which the command speaks to the user. They are not part of the text.
const NOTE_PREFIX: &str = "# evenkeel>";

pub(super) struct CatalogDraft {
    pub(super) path: PathBuf,
    /// The text of the cluster when the edit began.
    pub(super) base: String,
}

impl CatalogDraft {
    /// Creates a draft in a new folder that only this user can open, because editors leave copies beside a file.
    pub(super) fn create(base: String, notes: &str) -> Result<Self, CliError> {
        let folder = create_folder().map_err(|error| {
            CliError::new(
                format_args!("Cannot create a folder for the draft: {error}"),
                "Set TMPDIR to a folder that this user can write to.",
            )
        })?;

        let draft = Self {
            path: folder.join("catalog.toml"),
            base,
        };
        write_private(&base_path(&draft.path), &draft.base)?;
        draft.write(notes, &draft.base)?;
        Ok(draft)
    }

    /// Opens the draft of an earlier command.
    pub(super) fn resume(path: &Path) -> Result<Self, CliError> {
        let hint = "--resume needs the draft that `evenkeel edit` has named, the .base file beside it, and the same \
                    user. For other files, use `evenkeel apply`.";
        let path = path.canonicalize().map_err(|error| read_error(path, &error, hint))?;
        let base = read_text(&base_path(&path), hint)?;
        Ok(Self { path, base })
    }

    /// Returns the text of the user, without notes.
    pub(super) fn read(&self) -> Result<String, CliError> {
        let content = read_text(&self.path, "Save the draft under this name, as plain text in UTF-8.")?;
        Ok(self.clean(&content))
    }

    pub(super) fn is_base(&self, text: &str) -> bool {
        self.clean(&self.base) == text
    }

    /// Removes the notes, and ends each line with LF.
    fn clean(&self, content: &str) -> String {
        let text: String = content
            .split_inclusive('\n')
            .filter(|line| !line.trim_start().starts_with(NOTE_PREFIX))
            .collect();

        // A stored text has CRLF only in strings, where it is part of the value. Otherwise the editor has added it.
        if self.base.contains("\r\n") {
            with_complete_lines(&text)
        } else {
            with_complete_lines(&text.replace("\r\n", "\n"))
        }
    }

    /// Writes an error above the text that it is about. Returns the error with the line numbers of the file.
    pub(super) fn show_error(&self, error: &str, text: &str) -> Result<String, CliError> {
        let advice = "Correct the text below. To stop and keep the draft, close the editor without a change.";
        let error = error.trim_end();
        let error = shift_line_numbers(error, error.lines().count() + 1);
        self.write(&format!("{advice}\n{error}"), text)?;
        Ok(error)
    }

    fn write(&self, notes: &str, text: &str) -> Result<(), CliError> {
        let mut content = String::new();
        for line in printable_lines(notes).lines() {
            content += &format!("{NOTE_PREFIX} {line}\n");
        }
        write_private(&self.path, &(content + text))
    }

    /// Returns the command that continues this edit.
    pub(super) fn resume_command(&self, api: &ApiConnection) -> String {
        let path = self.path.display().to_string();
        let mut command = format!("evenkeel edit --resume {}", quote_for_shell(&path));
        for argument in api.to_arguments() {
            command.push(' ');
            command += &quote_for_shell(&argument);
        }
        command
    }

    /// Records the cluster of the draft, or fails if it has another one. The default context may have changed since.
    pub(super) fn bind_to_cluster(&self, cluster_id: Option<&str>) -> Result<(), CliError> {
        let path = cluster_path(&self.path);
        if !path.exists() {
            return cluster_id.map_or(Ok(()), |id| write_private(&path, id));
        }

        let hint = format!(
            "Select its cluster with --api or --context. To apply the draft here anyway, delete {}.",
            path.display()
        );
        if cluster_id != Some(read_text(&path, &hint)?.trim()) {
            return Err(CliError::new("The draft is from another cluster", hint));
        }
        Ok(())
    }

    /// Deletes the draft. Files that cannot be deleted stay private, so errors are ignored.
    pub(super) fn remove(&self) {
        let _ = fs::remove_file(&self.path);
        let _ = fs::remove_file(base_path(&self.path));
        let _ = fs::remove_file(cluster_path(&self.path));

        // The user may have moved the draft, or saved other files beside it.
        if let Some(folder) = self.path.parent()
            && folder
                .file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with(FOLDER_PREFIX))
        {
            let _ = fs::remove_dir(folder);
        }
    }
}

fn create_folder() -> io::Result<PathBuf> {
    let create_in = |parent: &Path| -> io::Result<PathBuf> {
        let folder = std::path::absolute(parent.join(format!("{FOLDER_PREFIX}{:x}", Rng::new().bits())))?;
        DirBuilder::new().mode(0o700).create(&folder)?;
        Ok(folder)
    };

    // Many systems empty /tmp when they start.
    let temporary = std::env::temp_dir();
    if temporary == Path::new("/tmp")
        && let Ok(folder) = create_in(Path::new("/var/tmp"))
    {
        return Ok(folder);
    }
    create_in(&temporary)
}

fn base_path(draft: &Path) -> PathBuf {
    let mut path = draft.as_os_str().to_owned();
    path.push(".base");
    path.into()
}

fn cluster_path(draft: &Path) -> PathBuf {
    base_path(draft).with_extension("cluster")
}

fn quote_for_shell(word: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "/._-:".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Replaces a file in one step, so that a full disk leaves the old content.
fn write_private(path: &Path, content: &str) -> Result<(), CliError> {
    let options = ReplaceOptions {
        mode: 0o600,
        must_be_new: true,
        syncs: true,
        removes_on_error: true,
    };
    let temporary = path.with_extension(format!("{}.new", std::process::id()));
    sys::replace_file(path, &temporary, options, |file| file.write_all(content.as_bytes())).map_err(|error| {
        CliError::new(
            format_args!("Cannot write {}: {error}", path.display()),
            "Free some disk space, or set TMPDIR to another folder.",
        )
    })
}

fn read_text(path: &Path, hint: &str) -> Result<String, CliError> {
    let mut bytes = Vec::new();
    read_bounded(path, SETTINGS_FILE_BYTES_MAX, &mut bytes, "").map_err(|error| read_error(path, &error.why, hint))?;
    let text = decode_text(&bytes).map_err(|_| read_error(path, &"it is not valid UTF-8", hint))?;
    Ok(text.into_owned())
}

fn read_error(path: &Path, reason: &dyn Display, hint: &str) -> CliError {
    CliError::new(format_args!("Cannot read {}: {reason}", path.display()), hint)
}

/// Adds `offset` to each "line N" of an error, except where the error quotes the user's text.
fn shift_line_numbers(error: &str, offset: usize) -> String {
    let mut shifted = String::new();
    for mut rest in error.split_inclusive('\n') {
        let is_quote = rest.trim_start().starts_with("found:");
        while !is_quote && let Some((before, after)) = rest.split_once("line ") {
            rest = after.trim_start_matches(|character: char| character.is_ascii_digit());
            let digits = &after[..after.len() - rest.len()];
            shifted += &match digits.parse::<usize>() {
                Ok(number) => format!("{before}line {}", number.saturating_add(offset)),
                Err(_) => format!("{before}line {digits}"),
            };
        }
        shifted += rest;
    }
    shifted
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::api::client::address::ApiAddress;

    fn draft_in(folder: &Path) -> CatalogDraft {
        CatalogDraft {
            path: folder.join("catalog.toml"),
            base: "a = 1\n".to_owned(),
        }
    }

    #[test]
    fn an_error_names_the_lines_of_the_file_and_is_not_part_of_the_text() {
        let folder = tempfile::tempdir().unwrap();
        let draft = draft_in(folder.path());
        let text = "a = 1\na = 'line 7'\n";

        let error = draft
            .show_error("line 2: a\n  found: line 7\n  wrong: this line repeats line 1\n", text)
            .unwrap();
        assert_eq!(error, "line 6: a\n  found: line 7\n  wrong: this line repeats line 5");
        assert_eq!(
            fs::read_to_string(&draft.path).unwrap().lines().nth(5),
            Some("a = 'line 7'")
        );
        assert_eq!(draft.read().unwrap(), text);
        assert_eq!(draft.path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn line_ends_and_a_byte_order_mark_are_no_change() {
        let folder = tempfile::tempdir().unwrap();
        let draft = draft_in(folder.path());
        for content in ["\u{feff}# evenkeel> A note\r\na = 1\r\n", "a = 1"] {
            fs::write(&draft.path, content).unwrap();
            assert!(draft.is_base(&draft.read().unwrap()), "{content:?}");
        }
    }

    #[test]
    fn line_ends_in_strings_keep_their_form() {
        let folder = tempfile::tempdir().unwrap();
        let mut draft = draft_in(folder.path());
        for base in ["a = '''1\n2'''\n", "a = '''1\r\n2'''\n"] {
            draft.base = base.to_owned();
            fs::write(&draft.path, "# New\r\na = '''1\r\n2'''\r\n").unwrap();
            assert_eq!(draft.read().unwrap(), format!("# New\n{base}"));
        }
    }

    #[test]
    fn a_file_without_its_base_cannot_be_resumed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(CatalogDraft::resume(file.path()).is_err());
    }

    #[test]
    fn a_draft_continues_only_at_its_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let draft = draft_in(folder.path());
        for (cluster_id, is_accepted) in [
            (None, true),
            (Some("test"), true),
            (Some("prod"), false),
            (None, false),
            (Some("test"), true),
        ] {
            assert_eq!(draft.bind_to_cluster(cluster_id).is_ok(), is_accepted, "{cluster_id:?}");
        }

        draft.remove();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_command_to_resume_can_be_copied_into_a_shell() {
        let api = ApiConnection::from(ApiAddress::Unix("/api.sock".into()));
        let command = draft_in(Path::new("/ada's files")).resume_command(&api);
        assert_eq!(
            command,
            r"evenkeel edit --resume '/ada'\''s files/catalog.toml' --api unix:/api.sock"
        );
    }
}
