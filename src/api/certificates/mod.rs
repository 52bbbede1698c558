//! The certificates of the cluster and of this peer's files: their list, and the requests that add, check and renew
//! them. `imported.rs` imports and removes bought ones, and `compromise.rs` has the steps after a theft.

#[cfg(feature = "cli")]
pub(crate) mod command;
mod compromise;
mod imported;
#[cfg(feature = "dashboard")]
pub(crate) mod page;

use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evenkeel_cluster::catalog::{JsonObject, WriteReceipt};
use evenkeel_cluster::shared_entries::Delivery;
use evenkeel_control::certificates::{
    AccountBinding, CheckFinding, ImportedCertificate, NextStep, OrderedCertificate, check_name,
};
use evenkeel_core::model::SiteName;
use evenkeel_core::sys;
use evenkeel_core::telemetry::metrics;
use evenkeel_core::tls::{CertificateUse, ValidityPeriod};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::compromise::{ReplaceAccount, RevokeCertificates};
use self::imported::{DeleteImport, ImportCertificate};
use super::metrics::writer::{EncodeResult, MetricsWriter};
use super::operation::{
    Admin, ApiError, ApiRoute, Call, Endpoint, ListResponse, Operation, Operator, endpoints_of, rfc3339_from_ms,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![
        ListCertificates,
        PutCertificate,
        DeleteCertificate,
        RenewCertificate,
        CheckCertificate,
        BindAccount,
        ImportCertificate,
        DeleteImport,
        ReplaceAccount,
        RevokeCertificates
    ]
}

/// A certificate that the cluster orders or has imported, or one in a file of the peer that responds.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Certificate")]
pub(crate) struct CertificateResponse {
    /// Empty for the certificate of a CA or of a client.
    pub(crate) names: Vec<String>,
    /// `null` for a certificate of the cluster; otherwise what uses the file, such as `listener web`.
    pub(crate) file_of: Option<String>,
    /// Common name of the authority that has issued it.
    pub(crate) authority: Option<String>,
    /// `valid`, `expiring` (a file or import that has to be replaced soon), `expired`, or `missing` (not issued yet).
    pub(crate) state: String,
    pub(crate) expires: Option<String>,
    /// `order`, `renew` or `retry`; `null` for a file or import.
    pub(crate) next_step: Option<String>,
    /// `null` if it is due.
    pub(crate) next_step_at: Option<String>,
    /// The error of the last order, with its likely cause.
    pub(crate) error: Option<String>,
    /// The DNS records that its wildcards need, unless a command writes their challenges.
    pub(crate) dns_records: Vec<String>,
    /// True if a user has imported it.
    #[serde(default)]
    pub(crate) imported: bool,
    /// The names that the authority refuses. `state` and `expires` are those of the other names.
    #[serde(default)]
    pub(crate) left_out: Vec<String>,
}

impl CertificateResponse {
    fn from_ordered(certificate: &OrderedCertificate, handles: &Handles, now_ms: u64) -> Self {
        let wanted = &certificate.wanted;
        let status = certificate.status_in_use();
        let state = match status.issued {
            None => "missing",
            Some(_) if status.is_valid(now_ms) => "valid",
            Some(_) => "expired",
        };

        let (step, at_ms) = certificate.next_order();
        let step_name = match step {
            NextStep::Order => "order",
            NextStep::Ask | NextStep::Renew => "renew",
            NextStep::Retry => "retry",
        };

        Self {
            names: wanted.names.iter().map(ToString::to_string).collect(),
            file_of: None,
            authority: status.issued.as_ref().and_then(|issued| issued.issuer.clone()),
            state: state.to_owned(),
            expires: status.issued.as_ref().map(|issued| rfc3339_from_ms(issued.expires_ms)),
            next_step: Some(step_name.to_owned()),
            next_step_at: (at_ms > now_ms).then(|| rfc3339_from_ms(at_ms)),
            error: certificate
                .failure()
                .map(|failure| format!("{}. {}", failure.error, failure.advice)),
            dns_records: handles
                .catalog
                .applied()
                .catalog
                .acme()
                .map(|acme| wanted.dns_records(acme))
                .unwrap_or_default(),
            imported: false,
            left_out: certificate.left_out(),
        }
    }

    fn from_file(
        CertificateUse {
            purpose,
            names,
            issuer,
            period,
        }: &CertificateUse,
        now_ms: u64,
    ) -> Self {
        Self {
            file_of: Some(purpose.clone()),
            ..Self::without_order(names, issuer.as_deref(), *period, now_ms)
        }
    }

    fn from_imported(certificate: &ImportedCertificate, now_ms: u64) -> Self {
        let issuer = certificate.issuer.as_deref();
        Self {
            imported: true,
            ..Self::without_order(&certificate.names, issuer, certificate.validity(), now_ms)
        }
    }

    /// Describes a certificate that the user has to renew.
    fn without_order(names: &[String], issuer: Option<&str>, period: ValidityPeriod, now_ms: u64) -> Self {
        Self {
            names: names.to_vec(),
            file_of: None,
            authority: issuer.map(str::to_owned),
            state: match period.warning(sys::wall_now()) {
                None => "valid",
                Some(_) if now_ms < period.end_ms() => "expiring",
                Some(_) => "expired",
            }
            .to_owned(),
            expires: Some(rfc3339_from_ms(period.end_ms())),
            next_step: None,
            next_step_at: None,
            error: None,
            dns_records: Vec::new(),
            imported: false,
            left_out: Vec::new(),
        }
    }
}

/// Returns the certificates of the catalog, the imported ones, and then those in the files of this peer.
pub(crate) fn all_certificates(handles: &Handles) -> Vec<CertificateResponse> {
    let now_ms = sys::wall_now_ms();
    let files = handles.alerts.certificates.now();

    let ordered = handles.certificates.list();
    let ordered = ordered
        .iter()
        .map(|certificate| CertificateResponse::from_ordered(certificate, handles, now_ms));

    let imports = handles.certificates.imports();
    let imported = imports
        .all()
        .iter()
        .map(|imported| CertificateResponse::from_imported(imported, now_ms));

    ordered
        .chain(imported)
        .chain(files.iter().map(|file| CertificateResponse::from_file(file, now_ms)))
        .collect()
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct ListCertificates {}

impl Operation for ListCertificates {
    const ROUTE: ApiRoute = ApiRoute::list(
        "/api/v1/certificates",
        "List the certificates of the cluster and of this peer",
    );
    type Response = ListResponse<CertificateResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let numbered = all_certificates(&call.handles).into_iter().enumerate();
        Ok(call.paginate(numbered, |(at, _)| format!("{at:05}"), |(_, certificate)| certificate))
    }
}

/// The further names of a certificate.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CertificateRequest")]
struct PutCertificate {
    /// A host name, or a wildcard such as '*.example.com'.
    name: String,
    /// Further names of the same certificate; default: an existing certificate keeps its names.
    #[cfg_attr(feature = "cli", arg(value_name = "OTHER_NAME"))]
    other_names: Option<Vec<String>>,
}

impl Operation for PutCertificate {
    const ROUTE: ApiRoute = ApiRoute::put(
        "/api/v1/certificates/{certificate}",
        Admin,
        "Add a certificate to the catalog, or replace its names",
    );
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let name = parse_name(&self.name)?;
        let keeps_existing_names = self.other_names.is_none();
        let names: Value = [name.to_string()]
            .into_iter()
            .chain(self.other_names.unwrap_or_default())
            .collect();

        let change = |desired: &mut JsonObject| {
            let list = desired.entry("certificate").or_insert_with(|| json!([]));
            let list = list
                .as_array_mut()
                .ok_or_else(|| ApiError::bad_body("`certificate` in the catalog is not a list"))?;
            match list.iter_mut().find(|certificate| has_name(certificate, &name)) {
                Some(_) if keeps_existing_names => {}
                Some(certificate) => certificate["names"] = names.clone(),
                None => list.push(json!({ "names": names })),
            }
            Ok(())
        };

        let (written, ()) = call.write_headers()?.edit_catalog(&call.handles, change).await?;
        Ok(call.with_catalog_etag(written))
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
struct DeleteCertificate {
    /// A host name, or a wildcard such as '*.example.com'.
    name: String,
}

impl Operation for DeleteCertificate {
    const ROUTE: ApiRoute = ApiRoute::delete(
        "/api/v1/certificates/{certificate}",
        Admin,
        "Remove a certificate from the catalog",
    );
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        // The user probably wants to remove the imported certificate. Removing the name from the catalog would stop
        // automatic orders instead, which nobody notices while the imported certificate is in use.
        if call.handles.certificates.imports().covers(&parse_name(&self.name)?) {
            let message = format!("{} has an imported certificate", self.name);
            let hint = "Run `evenkeel certificates remove-import` with a name that `evenkeel certificates` lists.";
            return Err(ApiError::new(
                StatusCode::CONFLICT,
                "certificate_imported",
                message,
                hint,
            ));
        }

        let name = find_name(&call.handles, &self.name)?;
        let change = |desired: &mut JsonObject| {
            if let Some(list) = desired.get_mut("certificate").and_then(Value::as_array_mut) {
                list.retain(|certificate| !has_name(certificate, &name));
            }
            Ok(())
        };
        let (written, ()) = call.write_headers()?.edit_catalog(&call.handles, change).await?;
        Ok(call.with_catalog_etag(written))
    }
}

fn has_name(certificate: &Value, name: &SiteName) -> bool {
    let names = certificate["names"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    names
        .filter_map(|text| text.parse::<SiteName>().ok())
        .any(|other| other == *name)
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
struct RenewCertificate {
    /// A host name, or a wildcard such as '*.example.com'.
    name: String,
}

impl Operation for RenewCertificate {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/certificates/{certificate}/renew",
        Operator,
        "Order a certificate now",
    );
    type Response = CertificateResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let name = find_name(&call.handles, &self.name)?;
        let ordered = call
            .handles
            .certificates
            .list()
            .into_iter()
            .find(|ordered| ordered.wanted.names.contains(&name));
        let Some(mut certificate) = ordered else {
            let message = format!("{name} has an imported certificate, so none is ordered");
            let hint = "Import a new certificate, or run `evenkeel certificates remove-import`.";
            return Err(ApiError::new(
                StatusCode::CONFLICT,
                "certificate_imported",
                message,
                hint,
            ));
        };

        call.handles.certificates.hurry(&mut certificate).await;
        Ok(CertificateResponse::from_ordered(
            &certificate,
            &call.handles,
            sys::wall_now_ms(),
        ))
    }
}

/// The result of the check of a name.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CertificateCheck")]
pub(crate) struct CheckResponse {
    /// True if nothing was found that would make an order fail.
    pub(crate) ok: bool,
    pub(crate) findings: Vec<CheckFinding>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
struct CheckCertificate {
    /// A host name, or a wildcard such as '*.example.com'.
    name: String,
}

impl Operation for CheckCertificate {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/certificates/{certificate}/check",
        Operator,
        "Check whether a certificate can be ordered for a name",
    );
    type Response = CheckResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        // The check connects to the host and to the authority, which `carry_to` does not list. A peer with listeners
        // makes such connections anyway.
        if call.handles.state().connection_guard().is_active() {
            require_keys(&call.handles)?;
        }

        let findings = check_name(&call.handles.certificates, &parse_name(&self.name)?).await;
        Ok(CheckResponse {
            ok: findings.iter().all(|finding| finding.ok),
            findings,
        })
    }
}

/// The id of the key that the peers have now.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "AccountBinding")]
pub(crate) struct BindingResponse {
    pub(crate) key_id: String,
}

/// The key with which the authority binds a new account to its customer.
#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BindingRequest")]
struct BindAccount {
    key_id: String,
    /// The key in base64url, as the authority shows it. No response contains it.
    key: String,
}

impl Operation for BindAccount {
    const ROUTE: ApiRoute = ApiRoute::put(
        "/api/v1/acme/binding",
        Admin,
        "Set the key of an external account binding",
    );
    type Response = BindingResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let Self { key_id, key } = self;
        let key = URL_SAFE_NO_PAD.decode(key.trim().trim_end_matches('=').replace('+', "-").replace('/', "_"));
        let key = key
            .ok()
            .filter(|key| (1..=1_024).contains(&key.len()) && (1..=1_024).contains(&key_id.len()));
        let key =
            key.ok_or_else(|| ApiError::bad_body("The key must be base64url, and key and id have 1 to 1,024 bytes."))?;
        let binding = AccountBinding {
            key_id: key_id.clone(),
            key: key.into(),
        };
        ApiError::unless_saved(&call.handles.certificates.bind_account(&binding).await.unsaved)?;
        Ok(BindingResponse { key_id })
    }
}

fn parse_name(text: &str) -> Result<SiteName, ApiError> {
    text.parse().map_err(|error| {
        let message = format!("Invalid name of a certificate: {error}");
        ApiError::new(
            StatusCode::NOT_FOUND,
            "unknown_certificate",
            message,
            "Write a name such as shop.example.com.",
        )
    })
}

/// Parses a name that a certificate of the catalog has.
fn find_name(handles: &Handles, text: &str) -> Result<SiteName, ApiError> {
    let name = parse_name(text)?;
    let applied = handles.catalog.applied();
    let known: Vec<&SiteName> = applied
        .catalog
        .certificates()
        .iter()
        .flat_map(|wanted| &wanted.names)
        .collect();

    if !known.contains(&&name) {
        return Err(ApiError::unknown(
            "certificate",
            text,
            known.into_iter().map(SiteName::as_str),
        ));
    }
    Ok(name)
}

/// Rejects a request that needs private keys at a peer that keeps none.
fn require_keys(handles: &Handles) -> Result<(), ApiError> {
    if handles.shared_entries.is_kept_here() {
        return Ok(());
    }

    let message = "This peer has no listeners, so it keeps no certificates";
    Err(ApiError::new(
        StatusCode::CONFLICT,
        "no_listeners",
        message,
        "Use a machine that has listeners.",
    ))
}

/// Returns a warning for each peer that a change has not reached, or an error if a peer could not save it.
fn delivery_warnings(delivery: &Delivery) -> Result<Vec<String>, ApiError> {
    ApiError::unless_saved(&delivery.unsaved)?;
    Ok(delivery
        .unreached
        .iter()
        .map(|peer| format!("Peer {peer} gets the change when it is back."))
        .collect())
}

/// Writes when each certificate expires and, for ordered certificates, the next order and the number of failures.
pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let file_periods = handles.alerts.certificates.first_to_end();
    let file_expiries = file_periods
        .iter()
        .map(|(purpose, period)| ([purpose.as_str()], period.end_ms() / 1_000));

    let ordered = handles.certificates.list();
    let ordered_expiries = ordered.iter().filter_map(|certificate| {
        let expires_ms = certificate.status_in_use().issued.as_ref()?.expires_ms;
        Some(([certificate.wanted.name()], expires_ms / 1_000))
    });

    let imports = handles.certificates.imports();
    let imported_expiries = imports
        .periods()
        .map(|(name, period)| ([name], period.end_ms() / 1_000));
    page.write_metric(
        metrics::CERTIFICATE_EXPIRY,
        file_expiries.chain(ordered_expiries).chain(imported_expiries),
    )?;

    let next_orders = ordered.iter().map(|certificate| {
        let (_step, next_order_ms) = certificate.next_order();
        ([certificate.wanted.name()], next_order_ms / 1_000)
    });
    page.write_metric(metrics::CERTIFICATE_NEXT_ORDER, next_orders)?;

    let failures = ordered.iter().map(|certificate| {
        let count = certificate.failure().map_or(0, |failure| u64::from(failure.count));
        ([certificate.wanted.name()], count)
    });
    page.write_metric(metrics::CERTIFICATE_FAILURES, failures)
}
