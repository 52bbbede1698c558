//! `evenkeel token`: creates an API token for a program, and a section for a settings file.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::Args;
use evenkeel_core::model::PoolName;
use evenkeel_core::sys;

use super::api_user::{parse_user_name, user_section};
use crate::api::access::{UserRole, new_token};
use crate::api::client::error::CliError;
use crate::api::client::secret_file;
use crate::config;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
The token is stored only in FILE. Add the output to the settings file of each peer that the program may access.
For a token that all peers share, at the address of the dashboard, see `evenkeel tokens`.

Example:
  evenkeel token prometheus prometheus.token --role viewer --expires 2027-12-31")]
pub(super) struct TokenArgs {
    /// Name of the program
    #[arg(value_name = "NAME")]
    name: String,
    /// File to create for the token, readable only by its owner
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Role of the program
    #[arg(long, value_enum, default_value_t = UserRole::Viewer)]
    role: UserRole,
    /// Date (UTC) or time at which the token expires, such as 2027-12-31 or 2027-12-31T12:00:00Z
    #[arg(long, value_name = "WHEN")]
    expires: Option<String>,
    /// The pool in which the role register may register instances
    #[arg(long, value_name = "NAME", required_if_eq("role", "register"))]
    pool: Option<PoolName>,
}

/// Runs `evenkeel token`.
pub(super) fn token(args: &TokenArgs) -> Result<(), CliError> {
    let name = parse_user_name(&args.name)?;
    if args.pool.is_some() && args.role != UserRole::Register {
        return Err(CliError::new(
            "Only the role register has a pool",
            "Add --role register, or remove --pool.",
        ));
    }
    if let Some(expires) = &args.expires {
        check_expiry(expires, sys::wall_now_ms())?;
    }

    let (token, hash) = new_token().map_err(|error| CliError::new(error, "No token was created."))?;
    let file = &args.file;
    secret_file::create(file, &token).map_err(|error| {
        let if_exists = "Choose another file name, or remove the file if its token is not used.";
        let message = format!("Cannot write {}: {error}", file.display());
        CliError::new(message, secret_file::hint(&error, if_exists))
    })?;

    let mut section = user_section(&name, args.role);
    if let Some(pool) = &args.pool {
        section += &format!("pool = \"{pool}\"\n");
    }
    section += &format!("token_sha256 = \"{hash}\"\n");
    if let Some(expires) = &args.expires {
        section += &format!("expires = {expires:?}\n");
    }
    Ok(write!(io::stdout().lock(), "{section}")?)
}

/// Rejects the expiry time of a token if the settings would reject it, or if it has passed.
fn check_expiry(expires: &str, now_ms: u64) -> Result<(), CliError> {
    let hint = "Example: --expires 2027-12-31";
    let expiry = config::parse_time_or_date(expires)
        .ok_or_else(|| CliError::new(format_args!("{expires:?} is neither a date nor a time"), hint))?;
    if expiry <= SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms) {
        return Err(CliError::new(format_args!("{expires} is in the past"), hint));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_a_date_or_time_in_the_future() {
        let now_ms = 1_798_000_000_000; // 2026-12-23
        for expires in ["2026-12-31", "2026-12-31T12:00:00Z"] {
            assert!(check_expiry(expires, now_ms).is_ok(), "{expires}");
        }
        for (expires, reason) in [("tomorrow", "neither a date nor a time"), ("2020-01-01", "in the past")] {
            let error = format!("{:?}", check_expiry(expires, now_ms).unwrap_err());
            assert!(error.contains(reason), "{expires}: {error}");
        }
    }
}
