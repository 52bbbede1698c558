//! Operations for problems, alerts, their receivers and silences.

use evenkeel_cluster::catalog::WriteReceipt;

use crate::api::access::UserRole::Operator;
use crate::api::alerts::{self, silences};
use crate::api::operation::parameters::{POOL, REGION};
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation};
use crate::api::problems;

/// Returns the operations for alerts.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation("/api/v1/problems", "List everything that is wrong, the most important first", problems::list)
            .with_list_response::<problems::ProblemResponse>()
            .with_query([POOL, REGION]),
        get_operation("/api/v1/alerts", "List active alerts", alerts::list)
            .with_list_response::<alerts::AlertResponse>()
            .with_query([POOL, REGION]),
        post_operation(
            "/api/v1/alerts/receivers/{receiver}/test",
            Operator,
            "Send a receiver a test message",
            alerts::test_receiver,
        )
        .with_response::<alerts::ReceiverTestResponse>(),
        get_operation("/api/v1/alerts/silences", "List active silences", silences::list)
            .with_list_response::<silences::SilenceResponse>(),
        post_operation("/api/v1/alerts/silences", Operator, "Silence alerts for a limited time", silences::begin)
            .with_body::<silences::SilenceRequest>()
            .with_response::<silences::NewSilenceResponse>()
            .with_statuses(&[201]),
        delete_operation("/api/v1/alerts/silences/{silence}", Operator, "End a silence", silences::end)
            .with_response::<WriteReceipt>(),
    ]
}
