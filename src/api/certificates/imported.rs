//! The requests that give a certificate to all peers, and that remove it.

use axum::http::StatusCode;
use evenkeel_control::certificates::{ImportError, NewImport, remove_import};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{CertificateResponse, delivery_warnings, require_keys};
use crate::api::operation::{Admin, ApiError, ApiRoute, Call, Operation, join_values};

/// A certificate that was imported or removed.
#[derive(Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CertificateImport")]
pub(super) struct ImportResponse {
    pub(super) certificate: CertificateResponse,
    pub(super) warnings: Vec<String>,
}

/// A certificate for all peers.
#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CertificateImportRequest")]
pub(super) struct ImportCertificate {
    /// The certificate, followed by intermediate certificates (PEM).
    #[schemars(with = "String")]
    pub(super) chain: Zeroizing<String>,
    /// The private key (PEM), unless it is in `chain`. Only a backup contains it.
    #[schemars(with = "Option<String>")]
    pub(super) key: Option<Zeroizing<String>>,
}

impl Operation for ImportCertificate {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/imported-certificates",
        Admin,
        "Give a certificate to all peers, in place of an order",
    );
    type Response = ImportResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        require_keys(handles)?;

        let key = self.key.as_deref().map(String::as_str);
        let import = NewImport::parse(&self.chain, key, sys::wall_now()).map_err(|error| to_api_error(&error))?;
        let ordered_before = handles.certificates.list();
        let delivery = import
            .share(&handles.shared_entries)
            .await
            .map_err(|error| to_api_error(&error))?;
        tracing::info!(
            names = join_values(&import.certificate.names),
            "A certificate was imported"
        );

        let mut warnings = delivery_warnings(&delivery)?;
        let imports = handles.certificates.imports();
        let ordered_names = ordered_before.iter().flat_map(|ordered| &ordered.wanted.names);
        let taken_over = join_values(ordered_names.filter(|name| imports.covers(name)));
        if !taken_over.is_empty() {
            warnings.push(format!("It replaces the ordered certificates of {taken_over}."));
        }

        if import.lacks_chain {
            let warning = "The file has no intermediate certificate. If your authority sent any, append them and \
                           import the file again, or some clients reject the certificate.";
            warnings.push(warning.to_owned());
        }

        let certificate = CertificateResponse::from_imported(&import.certificate, sys::wall_now_ms());
        Ok(ImportResponse { certificate, warnings })
    }
}

fn to_api_error(error: &ImportError) -> ApiError {
    let (status, code) = match error {
        ImportError::NoRoom => (StatusCode::CONFLICT, "too_many_certificates"),
        _ => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_certificate"),
    };
    ApiError::new(
        status,
        code,
        format!("Nothing was imported, because {error}"),
        error.advice(),
    )
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(super) struct DeleteImport {
    /// One of the names of the certificate.
    pub(super) name: String,
}

impl Operation for DeleteImport {
    const ROUTE: ApiRoute = ApiRoute::delete(
        "/api/v1/imported-certificates/{certificate}",
        Admin,
        "Remove an imported certificate",
    );
    type Response = ImportResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        let imports = handles.certificates.imports();
        let Some(imported) = imports.find(&self.name.to_ascii_lowercase()) else {
            let names = imports.all().iter().flat_map(|imported| &imported.names);
            return Err(ApiError::unknown("certificate", &self.name, names.map(String::as_str)));
        };
        require_keys(handles)?;

        let delivery = remove_import(&handles.shared_entries, imported).await;
        tracing::info!(
            names = join_values(&imported.names),
            "An imported certificate was removed"
        );

        let certificate = CertificateResponse::from_imported(imported, sys::wall_now_ms());
        Ok(ImportResponse {
            certificate,
            warnings: delivery_warnings(&delivery)?,
        })
    }
}
