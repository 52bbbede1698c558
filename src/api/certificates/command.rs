//! `evenkeel certificates`: lists, adds, checks and renews certificates.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use evenkeel_core::sys::{decode_text, read_bounded};
use hyper::Method;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::api::client::RequestArgs;
use crate::api::client::call::{user_header, with_warnings, write_error};
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_value, join_values};
use crate::api::client::table::{Column, format_list};
use crate::api::client::transport::{RequestContent, block_on, get_all_pages, percent_encode, send};

const CERTIFICATES: &str = "/api/v1/certificates";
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
    Add(AddArgs),
    /// Remove a certificate from the catalog
    Remove(NameArgs),
    /// Check whether a certificate can be ordered for a name; exits with 1 if not
    Check(NameArgs),
    /// Order a certificate now, unless the authority has asked to wait
    Renew(NameArgs),
    /// Give the peers the key with which an authority binds their account to its customer (EAB)
    Bind(BindArgs),
}

#[derive(Clone, Debug, Args)]
struct NameArgs {
    /// A host name, or a wildcard such as '*.example.com'
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Args)]
struct AddArgs {
    #[command(flatten)]
    first: NameArgs,
    /// Further names of the same certificate
    #[arg(value_name = "OTHER_NAME")]
    others: Vec<String>,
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
pub(crate) fn certificates(args: &CertificatesArgs, color: bool) -> Result<(), CliError> {
    let path = |name: &str, action: &str| format!("{CERTIFICATES}/{}{action}", percent_encode(name));
    match &args.command {
        None => {
            let list = block_on(get_all_pages(&args.request.api, CERTIFICATES, ""))?;
            print_result(&args.request, &list, || certificates_text(as_rows(&list["items"]), color))
        }
        Some(CertificatesCommand::Add(AddArgs { first: NameArgs { name, request }, others })) => {
            let body = if others.is_empty() { json!({}) } else { json!({ "other_names": others }) };
            let written = call(request, Method::PUT, &path(name, ""), &body)?;
            let line = format!("{name} is in the catalog; `evenkeel certificates` shows its order. {KEEP_FILE}");
            print_result(request, &written, || with_warnings(&written, &line))
        }
        Some(CertificatesCommand::Remove(NameArgs { name, request })) => {
            let written = call(request, Method::DELETE, &path(name, ""), &json!({}))?;
            print_result(request, &written, || with_warnings(&written, &format!("{name} is removed. {KEEP_FILE}")))
        }
        Some(CertificatesCommand::Renew(NameArgs { name, request })) => {
            let certificate = call(request, Method::POST, &path(name, "/renew"), &json!({}))?;
            print_result(request, &certificate, || match certificate["next_step_at"].as_str() {
                Some(at) => format!("The authority has asked to wait: {name} is ordered at {at}\n"),
                None => format!("{name} is ordered now; `evenkeel certificates` shows the result\n"),
            })
        }
        Some(CertificatesCommand::Check(NameArgs { name, request })) => {
            let result = call(request, Method::POST, &path(name, "/check"), &json!({}))?;
            let line = |of: &Value| {
                format!("{} {}\n", if of["ok"] == true { "ok:     " } else { "problem:" }, format_value(&of["message"]))
            };
            print_result(request, &result, || as_rows(&result["findings"]).iter().map(line).collect())?;
            let hint = "This peer has asked from its own network, so an authority may see something else.";
            if result["ok"] == true {
                Ok(())
            } else {
                Err(CliError::new(format_args!("An order for {name} may fail"), hint))
            }
        }
        Some(CertificatesCommand::Bind(BindArgs { key_id, key_file, request })) => {
            let body = json!({ "key_id": key_id, "key": *read_key(key_file)? });
            let result = call(request, Method::PUT, "/api/v1/acme/binding", &body)?;
            print_result(request, &result, || "The peers have the key, and use it for their next account\n".to_owned())
        }
    }
}

const KEEP_FILE: &str = "Make the same change in catalog.toml, or the next `apply` undoes it.";

fn call(request: &RequestArgs, method: Method, path: &str, body: &Value) -> Result<Value, CliError> {
    let mut content = RequestContent::from_json(body);
    content.fields.extend(user_header());
    let response = block_on(send(&request.api, method, path, &content))?;
    if response.status.is_success() { Ok(response.body) } else { Err(write_error(&response.body, path)) }
}

fn read_key(file: &Path) -> Result<Zeroizing<String>, CliError> {
    let failed = |why: String| {
        CliError::new(format_args!("Cannot read {}: {why}", file.display()), "Save the key as the only line of a file.")
    };
    let mut bytes = Zeroizing::new(Vec::new());
    read_bounded(file, KEY_FILE_BYTES_MAX, &mut bytes, "").map_err(|error| failed(error.why))?;
    Ok(Zeroizing::new(decode_text(&bytes).map_err(|error| failed(error.to_string()))?.trim().to_owned()))
}

const COLUMNS: [Column<Value>; 5] = [
    ("NAMES", |of| if as_rows(&of["names"]).is_empty() { "-".to_owned() } else { join_values(&of["names"]) }),
    ("STATE", |of| format_value(&of["state"])),
    ("AUTHORITY", |of| format_value(&of["authority"])),
    ("EXPIRES", |of| format_minute(&of["expires"])),
    ("NEXT STEP", |of| match (&of["file_of"], &of["next_step_at"]) {
        (Value::Null, Value::Null) => format!("{} (in progress)", format_value(&of["next_step"])),
        (Value::Null, at) => format!("{} at {}", format_value(&of["next_step"]), format_minute(at)),
        (user, _) => format!("none: it is the file of {}", format_value(user)),
    }),
];

/// Formats a time of the API without its seconds.
fn format_minute(time: &Value) -> String {
    time.as_str().and_then(|time| time.get(..16)).map_or_else(|| "-".to_owned(), |minute| format!("{minute}Z"))
}

fn certificates_text(certificates: &[Value], color: bool) -> String {
    let mut text = format_list(&COLUMNS, certificates, "No certificates", color);
    for certificate in certificates.iter().filter(|of| !of["error"].is_null() || of["state"] == "missing") {
        let name = format_value(&certificate["names"][0]);
        if !certificate["error"].is_null() {
            text += &format!("{name}: {}\n", format_value(&certificate["error"]));
        }
        for record in as_rows(&certificate["dns_records"]) {
            text += &format!("{name} needs the DNS record: {}\n", format_value(record));
        }
    }
    text
}
