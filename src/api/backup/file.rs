//! The file of a backup: a first line with the format and a checksum, and then JSON.

use evenkeel_core::login::TokenHash;
use zeroize::Zeroizing;

use super::Backup;

const NAME: &str = "evenkeel-backup-";
const FORMAT: &str = "1";

/// The reason why a text is no backup that can be restored.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum BackupFileError {
    #[error("it was not written by `evenkeel backup`")]
    Foreign,
    #[error("a later version of Evenkeel has written it")]
    LaterFormat,
    #[error("it is damaged or incomplete")]
    Damaged,
}

/// Returns the text of the file, without the end of its last line.
pub(super) fn encode(backup: &Backup) -> Zeroizing<String> {
    let json = Zeroizing::new(serde_json::to_string(backup).unwrap_or_default());
    format!("{NAME}{FORMAT} {}\n{}", TokenHash::of(&json), *json).into()
}

/// Reads a file. Its line ends may have changed on the way, as in a mail or on Windows.
pub(super) fn decode(bytes: &[u8]) -> Result<Backup, BackupFileError> {
    let text = Zeroizing::new(String::from_utf8_lossy(bytes).into_owned());
    let rest = text
        .trim_start_matches('\u{feff}')
        .strip_prefix(NAME)
        .ok_or(BackupFileError::Foreign)?;
    let (head, json) = rest.trim_end().split_once('\n').ok_or(BackupFileError::Damaged)?;
    match head.trim_end().split_once(' ') {
        Some((FORMAT, checksum)) if checksum == TokenHash::of(json).to_string() => {
            serde_json::from_str(json).map_err(|_| BackupFileError::Damaged)
        }
        Some((format, _)) if format.parse::<u32>().is_ok_and(|format| format > 1) => Err(BackupFileError::LaterFormat),
        _ => Err(BackupFileError::Damaged),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every later version has to read this.
    const FORMAT_1: &str = include_str!("format-1.txt");

    #[test]
    fn a_file_is_read_only_if_every_byte_is_as_it_was_written() {
        let backup = decode(FORMAT_1.as_bytes()).unwrap();
        assert_eq!(
            (backup.secrets[0].expires_ms, backup.bans[0].client.to_string()),
            (u64::MAX, "203.0.113.0/24".into())
        );
        let text = encode(&backup);
        assert_eq!(*text, FORMAT_1.trim_end());
        assert!(decode(format!("\u{feff}{}", FORMAT_1.replace('\n', "\r\n")).as_bytes()).is_ok());
        for at in 0..text.len() {
            let mut changed = text.as_bytes().to_vec();
            changed[at] ^= 1;
            assert!(
                decode(&changed).is_err() && decode(&text.as_bytes()[..at]).is_err(),
                "at {at}"
            );
        }
        let later = FORMAT_1.replace("backup-1", "backup-2");
        assert_eq!(decode(later.as_bytes()).err(), Some(BackupFileError::LaterFormat));
    }
}
