//! Reading of the settings file as a text.

use std::borrow::Cow;
use std::io::{self, Read};
use std::path::Path;

use evenkeel_core::model::bounds::SETTINGS_FILE_BYTES_MAX;
use evenkeel_core::settings::{DocumentError, DocumentFault, ValueError, ValueOrigin, find_nearest, shorten};
use evenkeel_core::sys::{TextError, decode_text, read_bounded};

/// The name of the standard input in messages.
pub(super) const STANDARD_INPUT: &str = "standard input";

/// Reads a settings file. If it does not exist, the hint says how to create it: `creation`.
pub(super) fn read_file(path: &Path, creation: &str) -> Result<String, DocumentError> {
    let name = path.display().to_string();
    let missing_hint = if path.exists() {
        String::new()
    } else {
        missing_hint(path, creation)
    };

    let mut bytes = Vec::new();
    read_bounded(path, SETTINGS_FILE_BYTES_MAX, &mut bytes, &missing_hint)
        .map_err(|error| to_error(&name, 0, error))?;

    decode(&name, &bytes)
}

/// Reads settings from the standard input. It may be a socket, which cannot be opened as `/dev/stdin`.
pub(super) fn read_standard_input() -> Result<String, DocumentError> {
    let mut bytes = Vec::new();
    let mut input = io::stdin().take(SETTINGS_FILE_BYTES_MAX as u64 + 1);
    let why = match input.read_to_end(&mut bytes) {
        Ok(0) => "it is empty".to_owned(),
        Ok(length) if length > SETTINGS_FILE_BYTES_MAX => format!("it is larger than {SETTINGS_FILE_BYTES_MAX} bytes"),
        Ok(_) => return decode(STANDARD_INPUT, &bytes),
        Err(error) => format!("it cannot be read: {error}"),
    };

    let hint = "send the file with < catalog.toml; `kubectl exec` and `docker exec` also need -i";
    Err(to_error(STANDARD_INPUT, 0, ValueError::new(why).with_hint(hint)))
}

fn to_error(file: &str, line: usize, ValueError { why, hint }: ValueError) -> DocumentError {
    let origin = ValueOrigin::File {
        path: file.into(),
        line: u32::try_from(line).unwrap_or(u32::MAX),
    };
    DocumentError::from(DocumentFault {
        hint,
        ..DocumentFault::new(origin, "", why)
    })
}

fn decode(file: &str, bytes: &[u8]) -> Result<String, DocumentError> {
    decode_text(bytes).map(Cow::into_owned).map_err(|error| {
        let (line, why) = match error {
            TextError::Utf8 { line } => (line, "the text is not valid UTF-8 from here on"),
            TextError::UnmarkedUtf16 => (0, "the text looks like UTF-16 without a byte order mark"),
        };
        to_error(
            file,
            line,
            ValueError::new(why).with_hint("save it as plain text in UTF-8"),
        )
    })
}

/// Returns the hint for a missing settings file: a file with a similar name, or how to create it.
fn missing_hint(path: &Path, creation: &str) -> String {
    /// Maximum number of files in the folder whose names are compared with the missing one.
    const NAMES_MAX: usize = 1_000;

    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    let Ok(entries) = std::fs::read_dir(folder) else {
        return format!(
            "the folder {} does not exist either, or cannot be read",
            shorten(&folder.display().to_string())
        );
    };

    let mut names: Vec<String> = entries
        .take(NAMES_MAX)
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .collect();
    names.sort_unstable();

    let file_name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    match find_nearest(file_name, names.iter().map(String::as_str)) {
        Some(meant) => format!("did you mean {}?", shorten(meant)),
        None => format!("check the path, or create the file; {creation}"),
    }
}
