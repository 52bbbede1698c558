//! The certificates of the catalog and of this peer's files: their list, and the requests that add, check and renew
//! them.

pub(crate) mod command;
pub(crate) mod page;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evenkeel_control::certificates::{AccountBinding, CheckFinding, NextStep, OrderedCertificate, check_name};
use evenkeel_core::model::SiteName;
use evenkeel_core::sys;
use evenkeel_core::tls::CertificateUse;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::operation::error::ApiError;
use super::operation::list::{PageRequest, QueryParams};
use super::operation::values::rfc3339_from_ms;
use super::operation::write::{WriteHeaders, parse_body, parse_optional_body, write_response};
use crate::peer::Handles;

/// A certificate that the cluster orders, or one in a file of the peer that responds.
#[derive(Debug, JsonSchema, Serialize)]
#[schemars(rename = "Certificate")]
pub(crate) struct CertificateResponse {
    /// Empty for the certificate of a CA or of a client.
    pub(crate) names: Vec<String>,
    /// `null` for a certificate of the catalog; otherwise what uses the file, such as `listener web`.
    pub(crate) file_of: Option<String>,
    /// Common name of the authority that has issued it.
    pub(crate) authority: Option<String>,
    /// `valid`, `expiring` (a file that has to be replaced soon), `expired`, or `missing` (not issued yet).
    pub(crate) state: &'static str,
    pub(crate) expires: Option<String>,
    /// `order`, `renew` or `retry`; `null` for a file.
    pub(crate) next_step: Option<&'static str>,
    /// `null` if it is due.
    pub(crate) next_step_at: Option<String>,
    /// The error of the last order, with its likely cause.
    pub(crate) error: Option<String>,
    /// The DNS records that its wildcards need, unless a command writes their challenges.
    pub(crate) dns_records: Vec<String>,
}

impl CertificateResponse {
    fn from_ordered(certificate: &OrderedCertificate, handles: &Handles, now_ms: u64) -> Self {
        let (OrderedCertificate { wanted, status, .. }, (step, at_ms)) = (certificate, certificate.next_order());
        Self {
            names: wanted.names.iter().map(ToString::to_string).collect(),
            file_of: None,
            authority: status.issued.as_ref().and_then(|issued| issued.issuer.clone()),
            state: match status.issued {
                None => "missing",
                Some(_) if status.is_valid(now_ms) => "valid",
                Some(_) => "expired",
            },
            expires: status.issued.as_ref().map(|issued| rfc3339_from_ms(issued.expires_ms)),
            next_step: Some(match step {
                NextStep::Order => "order",
                NextStep::Ask | NextStep::Renew => "renew",
                NextStep::Retry => "retry",
            }),
            next_step_at: (at_ms > now_ms).then(|| rfc3339_from_ms(at_ms)),
            error: certificate.failure().map(|failure| format!("{}. {}", failure.error, failure.advice)),
            dns_records: handles
                .catalog
                .applied()
                .catalog
                .acme()
                .map(|acme| wanted.dns_records(acme))
                .unwrap_or_default(),
        }
    }

    fn from_file(CertificateUse { purpose, names, issuer, period }: &CertificateUse, now_ms: u64) -> Self {
        Self {
            names: names.clone(),
            file_of: Some(purpose.clone()),
            authority: issuer.clone(),
            state: match period.warning(sys::wall_now()) {
                None => "valid",
                Some(_) if now_ms < period.end_ms() => "expiring",
                Some(_) => "expired",
            },
            expires: Some(rfc3339_from_ms(period.end_ms())),
            next_step: None,
            next_step_at: None,
            error: None,
            dns_records: Vec::new(),
        }
    }
}

/// Returns the certificates of the catalog, and then those in the files of this peer.
pub(crate) fn all_certificates(handles: &Handles) -> Vec<CertificateResponse> {
    let (now_ms, files) = (sys::wall_now_ms(), handles.alerts.certificates.now());
    let ordered = handles.certificates.list();
    let ordered = ordered.iter().map(|of| CertificateResponse::from_ordered(of, handles, now_ms));
    ordered.chain(files.iter().map(|file| CertificateResponse::from_file(file, now_ms))).collect()
}

/// `GET /api/v1/certificates`: lists the certificates.
pub(crate) async fn list(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let page = PageRequest::from_params(&QueryParams::from_uri(&uri, &PageRequest::PARAMS)?)?;
    let numbered = all_certificates(&handles).into_iter().enumerate().map(|(at, of)| (format!("{at:05}"), of));
    Ok(page.paginate(numbered.collect(), |(key, _)| key, |(_, certificate)| json!(certificate), &handles))
}

/// The further names of a certificate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CertificateRequest {
    /// Names beside the one in the path. Without this field, an existing certificate keeps its names.
    #[serde(default)]
    other_names: Option<Vec<String>>,
}

/// `PUT /api/v1/certificates/{certificate}`: adds a certificate to the catalog, or replaces the names of the one that
/// has this name.
pub(crate) async fn put(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    body: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let (name, CertificateRequest { other_names }) = (parse_name(&name)?, parse_optional_body(&body)?);
    let names: Value = [name.to_string()].into_iter().chain(other_names.iter().flatten().cloned()).collect();
    let change = |desired: &mut serde_json::Map<String, Value>| {
        let list = desired.entry("certificate").or_insert_with(|| json!([]));
        let list =
            list.as_array_mut().ok_or_else(|| ApiError::bad_body("`certificate` in the catalog is not a list"))?;
        match list.iter_mut().find(|certificate| has_name(certificate, &name)) {
            Some(_) if other_names.is_none() => {}
            Some(certificate) => certificate["names"] = names.clone(),
            None => list.push(json!({ "names": names })),
        }
        Ok(())
    };
    Ok(write_response(headers.edit_catalog(&handles, change).await?.0))
}

/// `DELETE /api/v1/certificates/{certificate}`: removes the certificate with this name from the catalog.
pub(crate) async fn delete(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let (name, _) = find(&handles, &name)?;
    let change = |desired: &mut serde_json::Map<String, Value>| {
        let lists = desired.get_mut("certificate").and_then(Value::as_array_mut);
        lists.into_iter().for_each(|list| list.retain(|certificate| !has_name(certificate, &name)));
        Ok(())
    };
    Ok(write_response(headers.edit_catalog(&handles, change).await?.0))
}

fn has_name(certificate: &Value, name: &SiteName) -> bool {
    let names = certificate["names"].as_array().into_iter().flatten().filter_map(Value::as_str);
    names.filter_map(|text| text.parse::<SiteName>().ok()).any(|other| other == *name)
}

/// `POST /api/v1/certificates/{certificate}/renew`: orders a certificate as soon as the authority allows it.
pub(crate) async fn renew(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<Json<CertificateResponse>, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let (_, mut certificate) = find(&handles, &name)?;
    handles.certificates.hurry(&mut certificate).await;
    Ok(Json(CertificateResponse::from_ordered(&certificate, &handles, sys::wall_now_ms())))
}

/// The result of the check of a name.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "CertificateCheck")]
pub(crate) struct CheckResponse {
    /// True if nothing was found that would make an order fail.
    ok: bool,
    findings: Vec<CheckFinding>,
}

/// `POST /api/v1/certificates/{certificate}/check`: checks whether an authority could prove a name.
pub(crate) async fn check(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<Json<CheckResponse>, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let findings = check_name(&handles.certificates, &parse_name(&name)?).await;
    Ok(Json(CheckResponse { ok: findings.iter().all(|finding| finding.ok), findings }))
}

/// The key with which the authority binds a new account to its customer.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BindingRequest {
    key_id: String,
    /// The key in base64url, as the authority shows it. No response contains it.
    key: String,
}

/// The id of the key that the peers have now.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "AccountBinding")]
pub(crate) struct BindingResponse {
    key_id: String,
}

/// `PUT /api/v1/acme/binding`: shares the key of an external account binding.
pub(crate) async fn bind(
    State(handles): State<Handles>,
    uri: Uri,
    body: Bytes,
) -> Result<Json<BindingResponse>, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let BindingRequest { key_id, key } = parse_body(&body)?;
    let key = URL_SAFE_NO_PAD.decode(key.trim().trim_end_matches('=').replace('+', "-").replace('/', "_"));
    let key = key.ok().filter(|key| (1..=1_024).contains(&key.len()) && (1..=1_024).contains(&key_id.len()));
    let key =
        key.ok_or_else(|| ApiError::bad_body("The key must be base64url, and key and id have 1 to 1,024 bytes."))?;
    let binding = AccountBinding { key_id: key_id.clone(), key: key.into() };
    ApiError::unless_saved(&handles.certificates.bind_account(&binding).await.unsaved)?;
    Ok(Json(BindingResponse { key_id }))
}

fn parse_name(text: &str) -> Result<SiteName, ApiError> {
    text.parse().map_err(|error| {
        let message = format!("Invalid name of a certificate: {error}");
        ApiError::rejected(
            StatusCode::NOT_FOUND,
            "unknown_certificate",
            message,
            "Write a name such as shop.example.com.",
        )
    })
}

/// Returns the certificate of the catalog that has this name.
fn find(handles: &Handles, text: &str) -> Result<(SiteName, OrderedCertificate), ApiError> {
    let (name, all) = (parse_name(text)?, handles.certificates.list());
    let found = all.iter().find(|certificate| certificate.wanted.names.contains(&name)).cloned();
    let names = all.iter().flat_map(|certificate| &certificate.wanted.names).map(SiteName::as_str);
    found.map(|found| (name, found)).ok_or_else(|| ApiError::unknown("certificate", text, names))
}
