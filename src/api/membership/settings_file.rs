//! Changes to the settings file and to the key file beside it. Comments stay, and each file is replaced atomically.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use evenkeel_core::sys::{self, ReplaceOptions, decode_text};
use toml_edit::{DocumentMut, Item, Table, TableLike, Value};
use zeroize::Zeroizing;

use crate::api::client::CliError;

const KEY_FILE: &str = "cluster.key";
/// The group of the service gets no access, because people join it to read the logs.
const KEY_MODE: u32 = 0o600;

/// The user and the group of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner {
    pub(super) user: u32,
    pub(super) group: u32,
}

/// A settings file with changes that are not saved yet.
pub(super) struct SettingsFile {
    path: PathBuf,
    document: DocumentMut,
    has_windows_line_ends: bool,
}

impl SettingsFile {
    pub(super) fn read(path: &Path) -> Result<Self, CliError> {
        let bytes = fs::read(path).map_err(|error| file_error("read", path, &error))?;
        let text = decode_text(&bytes).unwrap_or_default();

        // The error of the parser could quote a secret.
        let document = if text.is_empty() { None } else { text.parse().ok() };
        let document = document.ok_or_else(|| {
            let hint = format!(
                "Nothing was changed. `evenkeel check {}` shows the errors.",
                path.display()
            );
            CliError::new(format_args!("{} is not valid", path.display()), hint)
        })?;

        Ok(Self {
            path: path.to_owned(),
            document,
            has_windows_line_ends: text.contains("\r\n"),
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn has_section(&self, section: &str) -> bool {
        self.document.contains_key(section)
    }

    /// Returns a section, or a list of them.
    pub(super) fn item(&self, section: &str) -> Option<&Item> {
        self.document.get(section)
    }

    pub(super) fn value(&self, section: &str, key: &str) -> Option<&Value> {
        self.item(section)?.get(key)?.as_value()
    }

    /// Returns the value of a key, if it is a text.
    pub(super) fn text(&self, section: &str, key: &str) -> Option<&str> {
        self.value(section, key)?.as_str()
    }

    /// Sets a key, and keeps the comment behind it. A missing section is added at the end.
    pub(super) fn set(&mut self, section: &str, key: &str, value: impl Into<Value>) {
        if !self.document.get(section).is_some_and(Item::is_table_like) {
            // The last comments belong to the section before.
            let mut table = Table::new();
            table.decor_mut().set_prefix(format!("{}\n", self.take_last_comments()));
            self.document.insert(section, Item::Table(table));
        }
        let Some(table) = self.section(section) else {
            return;
        };

        let mut value: Value = value.into();
        match table.get_mut(key).and_then(Item::as_value_mut) {
            Some(old) => {
                value.decor_mut().clone_from(old.decor());
                *old = value;
            }
            None => {
                table.insert(key, Item::Value(value));
            }
        }
    }

    pub(super) fn remove(&mut self, section: &str, key: &str) {
        if let Some(table) = self.section(section) {
            table.remove(key);
        }
    }

    /// Turns a section, or a list of them, into comments at the end of the file.
    pub(super) fn comment_out(&mut self, section: &str) {
        let Some(removed) = self.document.remove(section) else {
            return;
        };

        let text = DocumentMut::from(Table::from_iter([(section, removed)])).to_string();
        let mut comments = self.take_last_comments();
        for line in text.lines() {
            if !line.is_empty() && !line.starts_with('#') {
                comments.push_str("# ");
            }
            comments.push_str(line);
            comments.push('\n');
        }
        self.document.set_trailing(comments);
    }

    /// Adds each line of `text` at the end of the file, as a comment that begins with `prefix`.
    pub(super) fn add_comments(&mut self, prefix: &str, text: &str) {
        let mut comments = self.take_last_comments() + "\n";
        for line in text.lines() {
            comments += &format!("{prefix}{line}\n");
        }
        self.document.set_trailing(comments);
    }

    /// Removes the comments that begin with `prefix`, and returns their text.
    pub(super) fn take_comments(&mut self, prefix: &str) -> Result<String, CliError> {
        let mut taken = String::new();
        let mut rest = String::new();
        for line in self.document.to_string().split_inclusive('\n') {
            match line.strip_prefix(prefix) {
                Some(comment) => taken.push_str(comment),
                None => rest.push_str(line),
            }
        }

        self.replace_text(&rest)?;
        Ok(taken)
    }

    /// Adds sections at the end of the file.
    pub(super) fn append(&mut self, sections: &str) -> Result<(), CliError> {
        let text = format!("{}{sections}", self.document);
        self.replace_text(&text)
    }

    fn replace_text(&mut self, text: &str) -> Result<(), CliError> {
        // The error of the parser could quote a secret.
        self.document = text
            .parse()
            .map_err(|_| file_error("edit", &self.path, &io::ErrorKind::InvalidData.into()))?;
        Ok(())
    }

    fn section(&mut self, name: &str) -> Option<&mut dyn TableLike> {
        self.document.get_mut(name)?.as_table_like_mut()
    }

    fn take_last_comments(&mut self) -> String {
        let comments = self.document.trailing().as_str().unwrap_or_default().to_owned();
        self.document.set_trailing("");
        comments
    }

    /// Writes the file, with the owner and the mode that it has.
    pub(super) fn save(&self) -> Result<(), CliError> {
        let text = self.document.to_string().replace("\r\n", "\n");
        let text = if self.has_windows_line_ends {
            text.replace('\n', "\r\n")
        } else {
            text
        };

        replace_content(&self.path, &text).map_err(|error| file_error("write", &self.path, &error))
    }

    /// Returns the path that a key of `[cluster]` names, which may be relative to this file.
    pub(super) fn named_file(&self, key: &str) -> Option<PathBuf> {
        Some(self.path.with_file_name(self.text("cluster", key)?))
    }

    /// Returns the place of the key file.
    pub(super) fn key_path(&self) -> PathBuf {
        self.named_file("key_file")
            .unwrap_or_else(|| self.path.with_file_name(KEY_FILE))
    }

    /// Writes the key file for the user of the service, and names it in the settings. Other keys in it are saved
    /// under another name.
    pub(super) fn write_keys(&mut self, keys: &str, service: Owner) -> Result<(), CliError> {
        let path = self.key_path();
        let write = |path: &Path, keys: &[u8]| {
            replace_for_owner(path, keys, KEY_MODE, service).map_err(|error| file_error("write", path, &error))
        };

        // A link in this place must not make root copy another file for the service.
        let is_regular_file = path.symlink_metadata().is_ok_and(|found| found.is_file());
        if is_regular_file
            && let Ok(old) = fs::read(&path).map(Zeroizing::new)
            && *old != keys.as_bytes()
        {
            write(&path.with_extension(format!("replaced-{}", sys::wall_now_ms())), &old)?;
        }

        write(&path, keys.as_bytes())?;
        self.set("cluster", "key_file", path.to_string_lossy().as_ref());
        Ok(())
    }
}

/// Replaces the content of a file, which keeps its owner and its mode.
pub(super) fn replace_content(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize()?;
    let old = path.metadata()?;
    let owner = Owner {
        user: old.uid(),
        group: old.gid(),
    };
    replace_for_owner(&path, text.as_bytes(), old.mode(), owner)
}

/// Replaces a file in one step. It is on disk when this returns.
fn replace_for_owner(path: &Path, content: &[u8], mode: u32, owner: Owner) -> io::Result<()> {
    let new = path.with_extension("being-written");
    // A command that was killed may have left it.
    let _ = fs::remove_file(&new);

    let options = ReplaceOptions {
        mode: 0o600,
        must_be_new: true,
        syncs: true,
        removes_on_error: false,
    };
    sys::replace_file(path, &new, options, |file| {
        file.write_all(content)?;
        fchown(&*file, Some(owner.user), Some(owner.group))?;
        file.set_permissions(Permissions::from_mode(mode))
    })?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

pub(super) fn file_error(action: &str, path: &Path, error: &io::Error) -> CliError {
    let hint = match error.kind() {
        io::ErrorKind::PermissionDenied => "Run the command with sudo.",
        _ => "Check the file and its disk, and run the command again.",
    };
    CliError::new(format_args!("Cannot {action} {}: {error}", path.display()), hint)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a file after a change.
    pub(in crate::api::membership) fn changed(text: &str, change: impl FnOnce(&mut SettingsFile)) -> String {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("evenkeel.toml");
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o604)).unwrap();
        let mut file = SettingsFile::read(&path).unwrap();
        change(&mut file);
        file.save().unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o604);
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn changes_keep_comments_and_line_ends() {
        let before = r#"# top
[catalog]
follow_file = true # why

[[listener]]
name = "web"
# pool = "web"
"#;
        let after = before.replace("true", "false") + "\n[cluster]\nexisting = true\n";
        let change = |file: &mut SettingsFile| {
            file.set("catalog", "follow_file", false);
            file.set("cluster", "existing", true);
        };
        assert_eq!(changed(before, change), after);
        assert_eq!(changed(&after, change), after);
        assert_eq!(
            changed(&format!("\u{feff}{}", before.replace('\n', "\r\n")), change),
            after.replace('\n', "\r\n")
        );
    }

    #[test]
    fn the_file_of_the_package_still_accepts_shared_settings_as_that_of_a_witness() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/debian/evenkeel.toml");
        let after = changed(&fs::read_to_string(path).unwrap(), |file| {
            file.comment_out("listener");
            file.set("catalog", "follow_file", false);
            file.set("cluster", "existing", true);
        });

        let after: DocumentMut = after.parse().unwrap();
        assert!(!after.contains_key("listener"), "{after}");
        assert_eq!(after["catalog"]["accept_shared"].as_bool(), Some(true));
        assert_eq!(after["cluster"]["existing"].as_bool(), Some(true));
    }

    #[test]
    fn sections_that_are_switched_off_stay_as_comments() {
        let before = r#"[peer]
id = "a"

# mine
[[address]]
ip = "10.0.0.9"

[log]
level = "warn"
"#;
        let after = r#"[peer]
id = "a"

[log]
level = "warn"

# mine
# [[address]]
# ip = "10.0.0.9"
"#;
        assert_eq!(changed(before, |file| file.comment_out("address")), after);
    }
}
