//! Files that settings name.

use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use zeroize::Zeroizing;

use super::setting_path::{PathPurpose, SettingPath};
use super::text_file::decode_by_byte_order_mark;
use crate::model::bounds::CERTIFICATE_FILE_BYTES_MAX;
use crate::settings::{DocumentFault, SectionReader, ValueError, ValueOrigin, quote};
use crate::sys::closed_folder;

/// Reads a file of at most `bytes_max` bytes into `bytes`. `missing_hint` is the hint if there is no such file.
pub fn read_bounded(path: &Path, bytes_max: usize, bytes: &mut Vec<u8>, missing_hint: &str) -> Result<(), ValueError> {
    read_path(
        &SettingPath::unconfined(path.to_owned()),
        bytes_max,
        bytes,
        missing_hint,
    )
}

fn read_path(path: &SettingPath, bytes_max: usize, bytes: &mut Vec<u8>, missing_hint: &str) -> Result<(), ValueError> {
    let length = path
        .open_to_read()
        .and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(bytes))
        .map_err(|error| explain_read_error(&error, path.as_written(), missing_hint))?;
    if length > bytes_max {
        let why = format!("it is larger than {bytes_max} bytes");
        return Err(ValueError::new(why).with_hint("check that it is the right file"));
    }
    Ok(())
}

/// Tells the user why the file at `path` cannot be read, and what to do.
fn explain_read_error(error: &io::Error, path: &Path, missing_hint: &str) -> ValueError {
    let inaccessible_folder = closed_folder(path);
    match error.kind() {
        ErrorKind::NotFound => ValueError::new("there is no such file").with_hint(missing_hint),
        ErrorKind::IsADirectory => ValueError::new("it is a directory").with_hint("write the path of a file"),
        ErrorKind::PermissionDenied if !SettingPath::is_escape(error) => {
            let hint = match inaccessible_folder {
                Some(folder) => closed_folder_hint(&folder),
                None => "give it the group of the user that runs evenkeel, with mode 0640".to_owned(),
            };
            ValueError::new("permission denied").with_hint(hint)
        }
        _ => ValueError::new(format!("it cannot be read: {error}")).with_hint("check the path"),
    }
}

/// A file that the key of a section names. It is read together with the settings, so that `evenkeel check` finds its
/// errors. Each method returns `None` after it has reported an error.
#[derive(Clone, Copy)]
pub struct NamedFile<'f> {
    key: &'static str,
    /// Path of the file.
    pub path: &'f Path,
    missing_hint: &'static str,
}

impl<'f> NamedFile<'f> {
    /// Returns the file at `path`, which the key `key` names.
    pub fn new(key: &'static str, path: &'f Path) -> Self {
        let missing_hint = "check the path; a relative one is in the working directory or beside the settings file";
        Self {
            key,
            path,
            missing_hint,
        }
    }

    /// Sets the hint for the case that the file does not exist.
    pub fn with_missing_hint(self, missing_hint: &'static str) -> Self {
        Self { missing_hint, ..self }
    }

    /// Reads the file, which may have up to `bytes_max` bytes. The catalog can name only regular files in the permitted
    /// folders.
    pub fn read(self, s: &mut SectionReader<'_>, bytes_max: usize) -> Option<Vec<u8>> {
        // The reader completes a relative path with the folder of the settings file, which the catalog must not use.
        let path = match s.get(self.key) {
            Some(value) if value.origin == ValueOrigin::Catalog => value.content.as_text().map_or(self.path, Path::new),
            _ => self.path,
        };
        let path = SettingPath::from_key(s, self.key, path, PathPurpose::Files)?;
        s.reader.files.insert(self.path.to_owned());

        let mut bytes = Vec::new();
        match read_path(&path, bytes_max, &mut bytes, self.missing_hint) {
            Ok(()) => Some(bytes),
            Err(error) => self.reject(s, error),
        }
    }

    /// Reads a file with certificates or secrets. The returned memory is wiped when it is dropped. Text with a byte
    /// order mark is converted to UTF-8 without it.
    pub fn read_secret(self, s: &mut SectionReader<'_>) -> Option<Zeroizing<Vec<u8>>> {
        let bytes = Zeroizing::new(self.read(s, CERTIFICATE_FILE_BYTES_MAX)?);
        Some(decode_by_byte_order_mark(&bytes).map_or(bytes, Zeroizing::new))
    }

    /// Reads a secret from the first line of the file.
    pub fn parse_first_line<T>(self, s: &mut SectionReader<'_>, parse: fn(&str) -> Result<T, ValueError>) -> Option<T> {
        let bytes = self.read_secret(s)?;
        let text = String::from_utf8_lossy(&bytes);
        let first_line = text.lines().next().unwrap_or_default().trim();

        match parse(first_line) {
            Ok(value) => Some(value),
            Err(error) => {
                let why = format!("its first line: {}", error.why);
                self.reject(s, ValueError { why, ..error })
            }
        }
    }

    /// Reports an error in the file.
    pub fn reject<T>(self, s: &mut SectionReader<'_>, error: ValueError) -> Option<T> {
        let fault = s.fault(self.key, error.why).with_found(quote(&self.path.display()));
        s.report(DocumentFault {
            hint: error.hint,
            ..fault
        });
        None
    }

    /// Warns of the content of the file.
    pub fn warn(self, s: &mut SectionReader<'_>, problem: &str) {
        s.warn(self.key, format!("{}: {problem}", self.path.display()));
    }

    /// Warns if every user of this machine can read the file, which has a private key.
    pub fn warn_if_world_readable(self, s: &mut SectionReader<'_>) {
        const OTHERS_MAY_READ: u32 = 0o004;
        if std::fs::metadata(self.path).is_ok_and(|file| file.permissions().mode() & OTHERS_MAY_READ != 0) {
            self.warn(
                s,
                "every user of this machine can read the private key; run chmod 0600 on the file",
            );
        }
    }
}

/// Returns how to let the user that runs evenkeel read a file in a closed folder. The group and the mode of the folder
/// stay, because other users may need them.
fn closed_folder_hint(folder: &Path) -> String {
    // systemd hides these from the service, whatever their mode.
    let is_hidden = ["/home", "/root", "/run/user"]
        .iter()
        .any(|hidden| folder.starts_with(hidden));
    let folder = folder.display();
    if is_hidden {
        format!("the folder {folder} is closed; copy the file to /etc/evenkeel")
    } else {
        format!("the folder {folder} is closed; open it for the user that runs evenkeel: setfacl -m u:USER:x {folder}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_that_systemd_hides_cannot_be_opened() {
        for (folder, cure) in [
            ("/etc/ssl/private", "setfacl -m u:USER:x /etc/ssl/private"),
            ("/root/.acme.sh", "copy the file to /etc/evenkeel"),
        ] {
            assert!(closed_folder_hint(Path::new(folder)).ends_with(cure), "{folder}");
        }
    }
}
