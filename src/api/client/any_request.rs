//! `evenkeel api`: sends any request to the API, and prints the response.

use std::fmt;
use std::io::{self, Read, Write};

use axum::body::Bytes;
use clap::Args;
use evenkeel_core::sys::decode_text;
use hyper::Method;
use serde_json::Value;

use super::call::ApiCallError;
use super::connection::ApiConnection;
use super::error::CliError;
use super::transport::{ApiRequest, ApiRequestError, send};

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
`evenkeel api /api/openapi.json` prints the OpenAPI document, which describes all paths.

Examples:
  evenkeel api /api/config
  evenkeel api /api/v1/lb/strategy --method PUT --body '{\"strategy\": \"least_latency\"}'")]
pub(crate) struct ApiArgs {
    /// The path, with its query
    #[arg(value_name = "PATH")]
    path: String,
    /// Request method; default: GET, or POST with --body
    #[arg(long)]
    method: Option<String>,
    /// Request body in JSON; `-` reads standard input
    #[arg(long, value_name = "JSON")]
    body: Option<String>,
    #[command(flatten)]
    api: ApiConnection,
}

/// Runs `evenkeel api`.
pub(crate) async fn api(args: &ApiArgs) -> Result<(), CliError> {
    if !args.path.starts_with('/') {
        return Err(CliError::new(
            format_args!("The path {:?} does not begin with /", args.path),
            "Example: evenkeel api /api/v1/nodes",
        ));
    }

    let body = match args.body.as_deref() {
        None => Bytes::new(),
        Some(argument) => read_body(argument)?,
    };
    let method = match (&args.method, &args.body) {
        (Some(method), _) => method
            .to_ascii_uppercase()
            .parse::<Method>()
            .map_err(|error| CliError::new(error, "Example: --method PUT"))?,
        (None, Some(_)) => Method::POST,
        (None, None) => Method::GET,
    };

    let request = ApiRequest {
        method,
        target: args.path.clone(),
        headers: Vec::new(),
        body,
    };
    let (status, bytes) = send(&args.api, &request)
        .await
        .map_err(|error| error.into_cli_error(&args.api))?;

    let mut out = io::stdout().lock();
    match serde_json::from_slice::<Value>(&bytes) {
        Ok(body) if !status.is_success() && body["error"].is_object() => {
            return Err(ApiCallError::Rejected(status, body).into_cli_error(&args.api, ""));
        }
        Ok(body) => writeln!(out, "{body:#}")?,
        Err(_) if !status.is_success() && request.method != Method::HEAD => {
            out.write_all(&bytes)?;
            return Err(ApiRequestError::NotJson(status).into_cli_error(&args.api));
        }
        // The metrics are not JSON.
        Err(_) => out.write_all(&bytes)?,
    }

    if status.is_success() {
        return Ok(());
    }
    Err(CliError::new(
        format_args!("{} responded with {status}", args.api),
        "The response body, if any, is printed above.",
    ))
}

/// Returns the JSON in the argument of `--body`, or in the standard input if the argument is `-`.
fn read_body(argument: &str) -> Result<Bytes, CliError> {
    let unreadable = |error: &dyn fmt::Display| {
        CliError::new(
            format_args!("Cannot read the request body: {error}"),
            "Write JSON to standard input.",
        )
    };

    let mut bytes = Vec::new();
    if argument == "-" {
        io::stdin()
            .lock()
            .read_to_end(&mut bytes)
            .map_err(|error| unreadable(&error))?;
    } else {
        bytes.extend_from_slice(argument.as_bytes());
    }

    let text = decode_text(&bytes).map_err(|error| unreadable(&error))?;
    let body: Value = serde_json::from_str(&text).map_err(|error| {
        CliError::new(
            format_args!("The request body is not valid JSON: {error}"),
            "Example: --body '{\"strategy\": \"random\"}'",
        )
    })?;
    Ok(body.to_string().into())
}
