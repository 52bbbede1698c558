//! `evenkeel dashboard-setup`: creates what the dashboard needs to be opened from another machine, or from outside a
//! container: a certificate, and a user with a password.

use std::fs;
use std::io::{self, Write};
use std::path::{self, Path, PathBuf};

use clap::Args;
use evenkeel_core::sys;
use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};
use zeroize::Zeroizing;

use super::api_user::{parse_user_name, user_section};
use crate::api::access::{PasswordHash, UserRole, new_token};
use crate::api::client::error::CliError;
use crate::api::client::secret_file;

const USER: &str = "admin";
/// The names by which clients reach the API through a tunnel.
const LOOPBACK_NAMES: [&str; 2] = ["localhost", "127.0.0.1"];
/// Number of years after the current one in which the certificate is valid.
const VALID_YEARS: i32 = 10;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Creates these files, readable only by their owner, and keeps those that exist:
  api.pem           a self-signed certificate; browsers ask whether to trust it
  api.key           its private key
  admin.password    a random password of the user admin
  admin.hash        its hash, which the peer reads

Add the output to the settings file, let the peer's user read the files, and restart the peer.")]
pub(super) struct DashboardSetupArgs {
    /// Folder for the files
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
    /// Host name or IP address in the certificate, beside those of loopback; may be repeated
    #[arg(long = "name", value_name = "NAME", default_values = LOOPBACK_NAMES)]
    names: Vec<String>,
}

/// Runs `evenkeel dashboard-setup`.
pub(super) fn dashboard_setup(args: &DashboardSetupArgs) -> Result<(), CliError> {
    let folder = fs::create_dir_all(&args.folder).and_then(|()| path::absolute(&args.folder));
    let folder = folder.map_err(|error| write_error(&args.folder, &error))?;
    let certificate_file = folder.join("api.pem");
    let key_file = folder.join("api.key");
    let password_file = folder.join("admin.password");
    let hash_file = folder.join("admin.hash");

    if !certificate_file.exists() {
        create_certificate(&certificate_file, &key_file, &args.names)?;
    }
    // Users may delete the password once they have copied it.
    if !hash_file.exists() {
        create_password(&password_file, &hash_file)?;
    }

    let quote = |file: &Path| toml::Value::from(file.display().to_string());
    let [certificate, key, password, hash] =
        [certificate_file, key_file, password_file, hash_file].map(|file| quote(&file));
    let user = user_section(&parse_user_name(USER)?, UserRole::Admin);
    Ok(write!(
        io::stdout().lock(),
        "\n[api]\n\
         listen = \"0.0.0.0:8080\"\n\
         tls = {{ certificates = {{ certificate_file = {certificate}, key_file = {key} }} }}\n\n\
         # The password is in {password}.\n\
         {user}\
         password_hash_file = {hash}\n"
    )?)
}

fn create_certificate(certificate_file: &Path, key_file: &Path, names: &[String]) -> Result<(), CliError> {
    let (certificate, key) = self_signed_certificate(names).map_err(|error| {
        CliError::new(
            format_args!("Cannot create the certificate: {error}"),
            "Check the values of --name.",
        )
    })?;

    create_file(key_file, key.trim_end())?;
    create_file(certificate_file, certificate.trim_end())
}

fn create_password(password_file: &Path, hash_file: &Path) -> Result<(), CliError> {
    let no_user = |error| CliError::new(error, "No user was created.");
    let (password, _) = new_token().map_err(no_user)?;
    let hash = PasswordHash::of(&password).map_err(no_user)?.to_string();

    create_file(password_file, &password)?;
    create_file(hash_file, &hash)
}

fn create_file(file: &Path, text: &str) -> Result<(), CliError> {
    secret_file::create(file, text).map_err(|error| write_error(file, &error))
}

/// Returns a new certificate for these names and its key, in PEM.
fn self_signed_certificate(names: &[String]) -> Result<(String, Zeroizing<String>), rcgen::Error> {
    let now = jiff::Timestamp::try_from(sys::wall_now()).unwrap_or_default();
    let year = i32::from(now.to_zoned(jiff::tz::TimeZone::UTC).year());

    let missing = LOOPBACK_NAMES
        .map(str::to_owned)
        .into_iter()
        .filter(|name| !names.contains(name));
    let mut parameters = CertificateParams::new(names.iter().cloned().chain(missing).collect::<Vec<_>>())?;
    parameters.distinguished_name.push(DnType::CommonName, "Evenkeel");
    parameters.not_before = date_time_ymd(year - 1, 12, 31);
    parameters.not_after = date_time_ymd(year + VALID_YEARS, 12, 31);

    let key = KeyPair::generate()?;
    Ok((parameters.self_signed(&key)?.pem(), Zeroizing::new(key.serialize_pem())))
}

fn write_error(path: &Path, error: &io::Error) -> CliError {
    let hint = secret_file::hint(error, "Remove it, or choose another folder.");
    CliError::new(format_args!("Cannot write {}: {error}", path.display()), hint)
}
