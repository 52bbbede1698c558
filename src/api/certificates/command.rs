//! `evenkeel certificates`: lists, adds, imports, checks, renews and revokes certificates.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use evenkeel_control::certificates::CheckFinding;
use evenkeel_core::sys::{decode_text, read_bounded};
use serde_json::json;
use zeroize::Zeroizing;

use super::compromise::{ReplaceAccount, RevocationResponse, RevokeCertificates};
use super::imported::{DeleteImport, ImportCertificate};
use super::{
    BindAccount, CertificateResponse, CheckCertificate, DeleteCertificate, ListCertificates, PutCertificate,
    RenewCertificate,
};
use crate::api::client::{
    CliError, Column, OperationArgs, RequestArgs, confirm, format_count, format_list, format_warnings, or_dash,
    report_progress, with_warnings,
};
use crate::api::operation::join_values;
use crate::api::sites::ListSites;

/// Maximum size of the file with the key of an account binding.
const KEY_FILE_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of a file with a certificate or its key.
const PEM_FILE_BYTES_MAX: usize = 32 * 1024;

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
The cluster orders the certificates in [[certificate]] of the catalog from the authority in [acme], and renews them. \
The list also has imported certificates, and those in the files of the peer that responds."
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
    /// Give a certificate that you have bought to all peers, in place of an order
    Import(ImportCertificateArgs),
    /// Remove an imported certificate; its names in the catalog are ordered again
    RemoveImport(RemoveImportArgs),
    /// Remove a certificate from the catalog
    Remove(OperationArgs<DeleteCertificate>),
    /// Check whether a certificate can be ordered for a name; exits with 1 if not
    Check(OperationArgs<CheckCertificate>),
    /// Order a certificate now, unless the authority has asked to wait
    Renew(OperationArgs<RenewCertificate>),
    /// Give the peers the key with which an authority binds their account to its customer (EAB)
    Bind(BindArgs),
    /// After a theft and the change of the cluster key: close the ACME account, and order all certificates again
    ReplaceAccount(RequestArgs),
    /// Revoke the certificates from before `replace-account`, once all peers have the new ones
    Revoke(RevokeArgs),
}

#[derive(Clone, Debug, Args)]
struct ImportCertificateArgs {
    /// File with the certificate, followed by intermediate certificates (PEM)
    #[arg(value_name = "CERTIFICATE_FILE")]
    certificate_file: PathBuf,
    /// File with the private key (PEM), unless it is in the first file
    #[arg(value_name = "KEY_FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct RemoveImportArgs {
    #[command(flatten)]
    operation: DeleteImport,
    /// Do not ask for confirmation if a site needs the certificate
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct RevokeArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    request: RequestArgs,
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
        None => {
            args.request
                .show(&ListCertificates {}, |list| certificates_text(&list.items, color))
                .await
        }
        Some(CertificatesCommand::Add(args)) => {
            let next = "`evenkeel certificates` shows its order";
            args.show(|request, written| {
                with_warnings(
                    &written,
                    &format!("{} is in the catalog; {next}. {KEEP_FILE}", request.name),
                )
            })
            .await
        }
        Some(CertificatesCommand::Import(args)) => import(args).await,
        Some(CertificatesCommand::RemoveImport(args)) => remove_import(args).await,
        Some(CertificatesCommand::Remove(args)) => {
            args.show(|request, written| with_warnings(&written, &format!("{} is removed. {KEEP_FILE}", request.name)))
                .await
        }
        Some(CertificatesCommand::ReplaceAccount(request)) => replace_account(request).await,
        Some(CertificatesCommand::Revoke(args)) => revoke(args).await,
        Some(CertificatesCommand::Renew(args)) => {
            args.show(|request, certificate| renewal_text(request, &certificate))
                .await
        }
        Some(CertificatesCommand::Check(args)) => check_order(args).await,
        Some(CertificatesCommand::Bind(args)) => bind_account(args).await,
    }
}

fn renewal_text(request: &RenewCertificate, certificate: &CertificateResponse) -> String {
    let name = &request.name;
    match &certificate.next_step_at {
        Some(time) => format!("The authority has asked to wait: {name} is ordered at {time}\n"),
        None => format!("{name} is ordered now; `evenkeel certificates` shows the result\n"),
    }
}

async fn check_order(args: &OperationArgs<CheckCertificate>) -> Result<(), CliError> {
    let OperationArgs { operation, request } = args;
    let reply = request.api.call(operation).await?;

    let line = |finding: &CheckFinding| {
        let label = if finding.ok { "ok:     " } else { "problem:" };
        format!("{label} {}\n", finding.message)
    };
    request.print_reply(&reply, |result| result.findings.iter().map(line).collect())?;

    if !reply.read()?.ok {
        return Err(CliError::new(
            format_args!("An order for {} may fail", operation.name),
            "This peer has asked from its own network, so an authority may see something else.",
        ));
    }
    Ok(())
}

async fn bind_account(args: &BindArgs) -> Result<(), CliError> {
    let key = read_secret(
        &args.key_file,
        KEY_FILE_BYTES_MAX,
        "Save the key as the only line of a file.",
    )?;
    let binding = BindAccount {
        key_id: args.key_id.clone(),
        key: key.to_string(),
    };

    let text = "The peers have the key, and use it for their next account\n";
    args.request.show(&binding, |_| text.to_owned()).await
}

const KEEP_FILE: &str = "Make the same change in catalog.toml, or the next `apply` undoes it.";

async fn import(
    ImportCertificateArgs {
        certificate_file,
        key_file,
        request,
    }: &ImportCertificateArgs,
) -> Result<(), CliError> {
    let hint = "Name a PEM file. To convert a .pfx or .p12 file, run `openssl pkcs12 -in FILE -nodes -out NEW`.";
    let read_pem = |file: &Path| read_secret(file, PEM_FILE_BYTES_MAX, hint);
    let chain = read_pem(certificate_file)?;
    let key = key_file.as_deref().map(read_pem).transpose()?;

    let reply = request.api.call(&ImportCertificate { chain, key }).await?;
    request.print_reply(&reply, |response| {
        let names = join_values(&response.certificate.names);
        let expires = format_minute(response.certificate.expires.as_deref());
        let warnings = format_warnings(&response.warnings);
        format!("{warnings}Imported the certificate for {names}. Import the next one before {expires}.\n")
    })
}

async fn remove_import(args: &RemoveImportArgs) -> Result<(), CliError> {
    let RemoveImportArgs {
        operation,
        yes,
        request,
    } = args;
    if !yes {
        let hosts = hosts_that_need_import(request, &operation.name.to_ascii_lowercase()).await?;
        if !hosts.is_empty() {
            report_progress(format_args!(
                "HTTPS ends for {}, until a certificate is ordered or imported.",
                join_values(&hosts)
            ));
            confirm(request, "Remove the certificate and its key?")?;
        }
    }

    let reply = request.api.call(operation).await?;
    request.print_reply(&reply, |response| {
        let names = join_values(&response.certificate.names);
        format!(
            "{}Removed the imported certificate for {names}\n",
            format_warnings(&response.warnings)
        )
    })
}

/// Returns the hosts of sites for which the cluster has no other certificate than the import that lists `name`.
async fn hosts_that_need_import(request: &RequestArgs, name: &str) -> Result<BTreeSet<String>, CliError> {
    let mut others = request.api.call(&ListCertificates {}).await?.read()?.items;
    // The latest import comes first, and is the one that is removed.
    let is_meant = |other: &CertificateResponse| other.imported && other.names.iter().any(|listed| listed == name);
    let Some(position) = others.iter().position(is_meant) else {
        return Ok(BTreeSet::new());
    };
    let removed = others.remove(position);
    // A file is only on the machine that responds.
    others.retain(|other| other.file_of.is_none() && matches!(other.state.as_str(), "valid" | "expiring"));

    let sites = request.api.call(&ListSites {}).await?.read()?.items;
    let mut hosts = BTreeSet::new();
    for host in sites.iter().flat_map(|site| &site.hosts) {
        for listed in &removed.names {
            // Either may be the wildcard; the other one is the name that clients ask for.
            let asked = if covers(listed, host) { host } else { listed };
            let is_served = covers(listed, asked) && (host == "*" || covers(host, asked));
            let mut other_names = others.iter().flat_map(|other| &other.names);
            if is_served && !other_names.any(|other| covers(other, asked)) {
                hosts.insert(asked.clone());
            }
        }
    }
    Ok(hosts)
}

/// Returns true if `pattern` is this name, or the wildcard for it: `*.example.com` covers `shop.example.com`.
fn covers(pattern: &str, name: &str) -> bool {
    let parent = name.split_once('.').map(|(_, parent)| parent);
    pattern == name || (parent.is_some() && pattern.strip_prefix("*.") == parent)
}

async fn replace_account(request: &RequestArgs) -> Result<(), CliError> {
    let reply = request.api.call(&ReplaceAccount {}).await?;
    request.print_reply(&reply, |response| {
        format!(
            "{}The cluster orders {} with a new account.\n\
             When `evenkeel certificates` shows no order in progress, run `evenkeel certificates revoke`.\n",
            format_warnings(&response.warnings),
            count_certificates(response.certificates)
        )
    })
}

async fn revoke(RevokeArgs { yes, request }: &RevokeArgs) -> Result<(), CliError> {
    if !yes {
        confirm(
            request,
            "Revoke all certificates from before `replace-account`? This cannot be undone.",
        )?;
    }

    let mut revoked = 0;
    loop {
        let batch = request.api.call(&RevokeCertificates {}).await?.read()?;
        revoked += batch.revoked;
        if batch.remaining == 0 {
            break;
        }
        report_progress(format_args!("{revoked} revoked, {} left", batch.remaining));
    }

    let text = format!(
        "Revoked {}. Earlier backups contain them, so make a new one.\n",
        count_certificates(revoked)
    );
    request.print(&json!(RevocationResponse { revoked, remaining: 0 }), &text)
}

fn count_certificates(count: usize) -> String {
    format_count(count as u64, "certificate", "certificates")
}

fn read_secret(file: &Path, bytes_max: usize, hint: &str) -> Result<Zeroizing<String>, CliError> {
    let failed = |why: String| CliError::new(format_args!("Cannot read {}: {why}", file.display()), hint);
    let mut bytes = Zeroizing::new(Vec::new());
    read_bounded(file, bytes_max, &mut bytes, "").map_err(|error| failed(error.why))?;
    Ok(Zeroizing::new(
        decode_text(&bytes)
            .map_err(|_| failed("it is not text".to_owned()))?
            .trim()
            .to_owned(),
    ))
}

const COLUMNS: [Column<CertificateResponse>; 5] = [
    ("NAMES", |certificate| {
        if certificate.names.is_empty() {
            "-".to_owned()
        } else {
            join_values(&certificate.names)
        }
    }),
    ("STATE", |certificate| certificate.state.to_string()),
    ("AUTHORITY", |certificate| or_dash(certificate.authority.as_ref())),
    ("EXPIRES", |certificate| format_minute(certificate.expires.as_deref())),
    ("NEXT STEP", |certificate| {
        match (&certificate.file_of, &certificate.next_step_at) {
            _ if certificate.imported => "none: it is imported".to_owned(),
            (None, None) => format!("{} (in progress)", or_dash(certificate.next_step.as_ref())),
            (None, time) => format!(
                "{} at {}",
                or_dash(certificate.next_step.as_ref()),
                format_minute(time.as_deref())
            ),
            (Some(user), _) => format!("none: it is the file of {user}"),
        }
    }),
];

/// Formats a time of the API without its seconds.
fn format_minute(time: Option<&str>) -> String {
    time.and_then(|time| time.get(..16))
        .map_or_else(|| "-".to_owned(), |minute| format!("{minute}Z"))
}

fn certificates_text(certificates: &[CertificateResponse], color: bool) -> String {
    let mut text = format_list(&COLUMNS, certificates, "No certificates", color);
    for certificate in certificates {
        let has_problem = certificate.error.is_some() || certificate.state == "missing";
        if !has_problem {
            continue;
        }

        let name = or_dash(certificate.names.first());
        if let Some(error) = &certificate.error {
            if certificate.left_out.is_empty() {
                text += &format!("{name}: {error}\n");
            } else {
                text += &format!("{} (left out): {error}\n", join_values(&certificate.left_out));
            }
        }
        for record in &certificate.dns_records {
            text += &format!("{name} needs the DNS record: {record}\n");
        }
    }
    text
}
