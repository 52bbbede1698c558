//! `evenkeel keygen`: creates a cluster key, in a file that only its owner can read.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use clap::Args;
use evenkeel_core::keys::{ClusterKey, KeyRing};
use evenkeel_core::sys::decode_text;

use crate::api::client::error::CliError;
use crate::api::client::secret_file;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Anyone who has the key can join the cluster as a peer. Copy it to peers only, over a secure channel. To replace \
the key: 1. add the new key as the last line of the file; 2. make it the first line; 3. remove the old key. \
Finish each step on all peers, with systemctl reload evenkeel (SIGHUP), before you begin the next one.")]
pub(super) struct KeygenArgs {
    /// File to create, readable only by its owner; default: standard output
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Keep the key if the file exists, so that scripts can run this again
    #[arg(long, requires = "file")]
    if_missing: bool,
}

/// Runs `evenkeel keygen`.
pub(super) fn keygen(args: &KeygenArgs) -> Result<(), CliError> {
    if args.if_missing
        && let Some(file) = &args.file
        && file.exists()
    {
        return check_existing_key(file);
    }

    let key = ClusterKey::generate().ok_or_else(|| {
        CliError::new(
            "The system returned no random data",
            "Try again. A machine that has just booted may need a moment.",
        )
    })?;
    let Some(file) = &args.file else {
        return Ok(writeln!(io::stdout().lock(), "{}", *key.to_text())?);
    };

    // An existing file is never overwritten, because a cluster may use its key.
    secret_file::create(file, &key.to_text()).map_err(|error| write_error(file, &error))?;

    let mut out = io::stdout().lock();
    writeln!(
        out,
        "{} contains a new cluster key with fingerprint {}",
        file.display(),
        key.fingerprint()
    )?;
    writeln!(
        out,
        "Copy the file to every peer, and set key_file in section [cluster], or use --key-file."
    )?;
    Ok(())
}

/// Checks that an existing file has a valid cluster key, and does not change it.
fn check_existing_key(file: &Path) -> Result<(), CliError> {
    let bytes = fs::read(file).map_err(|error| {
        CliError::new(
            format_args!("Cannot read {}: {error}", file.display()),
            "Run this command as the owner of the file.",
        )
    })?;

    let invalid = |error: &dyn fmt::Display| {
        let hint = "Choose another file name, or remove the file.";
        CliError::new(
            format_args!("{} does not contain a valid cluster key: {error}", file.display()),
            hint,
        )
    };
    let text = decode_text(&bytes).map_err(|error| invalid(&error))?;
    KeyRing::parse(&text).map_err(|error| invalid(&error))?;

    Ok(writeln!(
        io::stdout().lock(),
        "{} already contains a cluster key; it was not changed",
        file.display()
    )?)
}

fn write_error(file: &Path, error: &io::Error) -> CliError {
    let if_exists = "Choose another file name, or remove the file if no peer uses it. To change the key of a cluster, \
        follow the steps in `evenkeel keygen --help`.";
    let hint = secret_file::hint(error, if_exists);
    CliError::new(format_args!("Cannot write {}: {error}", file.display()), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_file_is_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("cluster.key");
        let args = KeygenArgs {
            file: Some(file.clone()),
            if_missing: false,
        };
        keygen(&args).unwrap();
        let text = fs::read_to_string(&file).unwrap();
        KeyRing::parse(&text).unwrap();

        let Err(CliError::Failed { message, hint }) = keygen(&args) else {
            panic!("the file was overwritten")
        };
        assert!(
            message.contains("Cannot write") && hint.contains("Choose another file name"),
            "{message}: {hint}"
        );
        assert_eq!(fs::read_to_string(&file).unwrap(), text);

        let again = KeygenArgs {
            if_missing: true,
            ..args
        };
        keygen(&again).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
        fs::write(&file, "no key").unwrap();
        assert!(keygen(&again).is_err(), "an invalid key file is an error");
    }
}
