//! `evenkeel certificates`: lists, adds, checks and renews certificates.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use evenkeel_control::certificates::CheckFinding;
use evenkeel_core::sys::{decode_text, read_bounded};
use zeroize::Zeroizing;

use super::{
    BindAccount, CertificateResponse, CheckCertificate, DeleteCertificate, ListCertificates, PutCertificate,
    RenewCertificate,
};
use crate::api::client::{CliError, Column, OperationArgs, RequestArgs, format_list, or_dash, with_warnings};
use crate::api::operation::join_values;

/// Maximum size of the file with the key of an account binding.
const KEY_FILE_BYTES_MAX: usize = 4 * 1024;

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
The cluster orders the certificates in [[certificate]] of the catalog from the authority in [acme], and renews them. \
The list also has the certificates in the files of the peer that responds."
)]
pub(crate) struct CertificatesArgs {
    #[command(flatten)]
    request: RequestArgs,
    #[command(subcommand)]
    command: Option<CertificatesCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum CertificatesCommand {
    /// Add a certificate to the catalog, or replace the names of one
    Add(OperationArgs<PutCertificate>),
    /// Remove a certificate from the catalog
    Remove(OperationArgs<DeleteCertificate>),
    /// Check whether a certificate can be ordered for a name; exits with 1 if not
    Check(OperationArgs<CheckCertificate>),
    /// Order a certificate now, unless the authority has asked to wait
    Renew(OperationArgs<RenewCertificate>),
    /// Give the peers the key with which an authority binds their account to its customer (EAB)
    Bind(BindArgs),
}

#[derive(Clone, Debug, Args)]
struct BindArgs {
    /// The id of the key, as the authority shows it
    #[arg(value_name = "KEY_ID")]
    key_id: String,
    /// File with the key (HMAC) in base64url; you can delete it afterwards
    #[arg(value_name = "KEY_FILE")]
    key_file: PathBuf,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs `evenkeel certificates` and its subcommands.
pub(crate) async fn certificates(args: &CertificatesArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => args.request.show(&ListCertificates {}, |list| certificates_text(&list.items, color)).await,
        Some(CertificatesCommand::Add(args)) => {
            let next = "`evenkeel certificates` shows its order";
            args.show(|of, written| {
                with_warnings(&written, &format!("{} is in the catalog; {next}. {KEEP_FILE}", of.name))
            })
            .await
        }
        Some(CertificatesCommand::Remove(args)) => {
            args.show(|of, written| with_warnings(&written, &format!("{} is removed. {KEEP_FILE}", of.name))).await
        }
        Some(CertificatesCommand::Renew(args)) => {
            let text = |RenewCertificate { name }: &_, certificate: CertificateResponse| match certificate.next_step_at
            {
                Some(at) => format!("The authority has asked to wait: {name} is ordered at {at}\n"),
                None => format!("{name} is ordered now; `evenkeel certificates` shows the result\n"),
            };
            args.show(text).await
        }
        Some(CertificatesCommand::Check(OperationArgs { operation, request })) => {
            let reply = request.api.call(operation).await?;
            let line = |of: &CheckFinding| format!("{} {}\n", if of.ok { "ok:     " } else { "problem:" }, of.message);
            request.print_reply(&reply, |result| result.findings.iter().map(line).collect())?;
            let hint = "This peer has asked from its own network, so an authority may see something else.";
            let failed = || CliError::new(format_args!("An order for {} may fail", operation.name), hint);
            reply.read()?.ok.then_some(()).ok_or_else(failed)
        }
        Some(CertificatesCommand::Bind(BindArgs { key_id, key_file, request })) => {
            let binding = BindAccount { key_id: key_id.clone(), key: read_key(key_file)?.to_string() };
            request.show(&binding, |_| "The peers have the key, and use it for their next account\n".to_owned()).await
        }
    }
}

const KEEP_FILE: &str = "Make the same change in catalog.toml, or the next `apply` undoes it.";

fn read_key(file: &Path) -> Result<Zeroizing<String>, CliError> {
    let failed = |why: String| {
        CliError::new(format_args!("Cannot read {}: {why}", file.display()), "Save the key as the only line of a file.")
    };
    let mut bytes = Zeroizing::new(Vec::new());
    read_bounded(file, KEY_FILE_BYTES_MAX, &mut bytes, "").map_err(|error| failed(error.why))?;
    Ok(Zeroizing::new(decode_text(&bytes).map_err(|error| failed(error.to_string()))?.trim().to_owned()))
}

const COLUMNS: [Column<CertificateResponse>; 5] = [
    ("NAMES", |of| if of.names.is_empty() { "-".to_owned() } else { join_values(&of.names) }),
    ("STATE", |of| of.state.to_string()),
    ("AUTHORITY", |of| or_dash(of.authority.as_ref())),
    ("EXPIRES", |of| format_minute(of.expires.as_deref())),
    ("NEXT STEP", |of| match (&of.file_of, &of.next_step_at) {
        (None, None) => format!("{} (in progress)", or_dash(of.next_step.as_ref())),
        (None, at) => format!("{} at {}", or_dash(of.next_step.as_ref()), format_minute(at.as_deref())),
        (Some(user), _) => format!("none: it is the file of {user}"),
    }),
];

/// Formats a time of the API without its seconds.
fn format_minute(time: Option<&str>) -> String {
    time.and_then(|time| time.get(..16)).map_or_else(|| "-".to_owned(), |minute| format!("{minute}Z"))
}

fn certificates_text(certificates: &[CertificateResponse], color: bool) -> String {
    let mut text = format_list(&COLUMNS, certificates, "No certificates", color);
    for certificate in certificates.iter().filter(|of| of.error.is_some() || of.state == "missing") {
        let name = or_dash(certificate.names.first());
        if let Some(error) = &certificate.error {
            text += &format!("{name}: {error}\n");
        }
        for record in &certificate.dns_records {
            text += &format!("{name} needs the DNS record: {record}\n");
        }
    }
    text
}
