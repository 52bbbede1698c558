//! Operations that show where requests go.

use crate::api::operation::parameters::{
    DNS_CLIENT, DNS_NAME, DNS_TYPE, FEW, FROM, HEADER, LISTENER, METHOD, OF_POOL, PROXY, SERVER_NAME, URL,
};
use crate::api::operation::{ApiOperation, get_operation};
use crate::api::{compat, dns as explain_dns, explain};

/// Returns the operations for routing.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation("/api/v1/explain", "Show how a request would be routed, and why", explain::explain)
            .with_response::<explain::ExplainResponse<'static>>()
            .with_query([URL, METHOD, FROM, HEADER, LISTENER, SERVER_NAME, PROXY]),
        get_operation(
            "/api/v1/explain/dns",
            "Show which addresses a client gets for a DNS name, and why",
            explain_dns::explain,
        )
        .with_response::<explain_dns::DnsExplanationResponse<'static>>()
        .with_query([DNS_NAME, DNS_CLIENT, DNS_TYPE]),
        get_operation(
            "/api/v1/endpoints",
            "List the best nodes for a client, those of its region first",
            compat::endpoints,
        )
        .with_query([FROM, OF_POOL, FEW]),
    ]
}
