//! Reading of the settings file as a text.

use std::borrow::Cow;
use std::path::Path;

use evenkeel_core::model::bounds::SETTINGS_FILE_BYTES_MAX;
use evenkeel_core::settings::{DocumentError, DocumentFault, ValueError, ValueOrigin, find_nearest, shorten};
use evenkeel_core::sys::{TextError, decode_text, read_bounded};

/// Reads a settings file. If it does not exist, the hint says how to create it: `creation`.
pub(super) fn read_file(path: &Path, creation: &str) -> Result<String, DocumentError> {
    let to_error = |line: usize, ValueError { why, hint }| {
        let origin = ValueOrigin::File {
            path: path.display().to_string().into(),
            line: u32::try_from(line).unwrap_or(u32::MAX),
        };
        DocumentError::from(DocumentFault { hint, ..DocumentFault::new(origin, "", why) })
    };
    let missing_hint = if path.exists() { String::new() } else { missing_hint(path, creation) };
    let mut bytes = Vec::new();
    read_bounded(path, SETTINGS_FILE_BYTES_MAX, &mut bytes, &missing_hint).map_err(|error| to_error(0, error))?;
    decode_text(&bytes).map(Cow::into_owned).map_err(|error| {
        let (line, why) = match error {
            TextError::Utf8 { line } => (line, "the text is not valid UTF-8 from here on"),
            TextError::UnmarkedUtf16 => (0, "the text looks like UTF-16 without a byte order mark"),
        };
        to_error(line, ValueError::new(why).with_hint("save it as plain text in UTF-8"))
    })
}

/// Returns the hint for a missing settings file: a file with a similar name, or how to create it.
fn missing_hint(path: &Path, creation: &str) -> String {
    /// Maximum number of files in the folder whose names are compared with the missing one.
    const NAMES_MAX: usize = 1_000;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let Ok(entries) = std::fs::read_dir(folder) else {
        return format!(
            "the folder {} does not exist either, or cannot be read",
            shorten(&folder.display().to_string())
        );
    };
    let mut names: Vec<String> =
        entries.take(NAMES_MAX).filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect();
    names.sort_unstable();
    let file_name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    match find_nearest(file_name, names.iter().map(String::as_str)) {
        Some(meant) => format!("did you mean {}?", shorten(meant)),
        None => format!("check the path, or create the file; {creation}"),
    }
}
