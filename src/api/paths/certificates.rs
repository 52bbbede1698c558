//! Operations for certificates.

use evenkeel_cluster::catalog::WriteReceipt;

use crate::api::access::UserRole::{Admin, Operator};
use crate::api::certificates::{self, BindingRequest, BindingResponse, CertificateRequest, CertificateResponse};
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation, put_operation};

const ONE: &str = "/api/v1/certificates/{certificate}";

/// Returns the operations for certificates.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation(
            "/api/v1/certificates",
            "List ordered certificates, and those in the files of this peer",
            certificates::list,
        )
        .with_list_response::<CertificateResponse>(),
        put_operation(ONE, Admin, "Add a certificate to the catalog, or replace its names", certificates::put)
            .with_optional_body::<CertificateRequest>()
            .with_response::<WriteReceipt>(),
        delete_operation(ONE, Admin, "Remove a certificate from the catalog", certificates::delete)
            .with_response::<WriteReceipt>(),
        post_operation(
            "/api/v1/certificates/{certificate}/renew",
            Operator,
            "Order a certificate now",
            certificates::renew,
        )
        .with_response::<CertificateResponse>(),
        post_operation(
            "/api/v1/certificates/{certificate}/check",
            Operator,
            "Check whether a certificate can be ordered for a name",
            certificates::check,
        )
        .with_response::<certificates::CheckResponse>(),
        put_operation("/api/v1/acme/binding", Admin, "Set the key of an external account binding", certificates::bind)
            .with_body::<BindingRequest>()
            .with_response::<BindingResponse>(),
    ]
}
