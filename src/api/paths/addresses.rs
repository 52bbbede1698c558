//! Operations for floating addresses.

use crate::api::access::UserRole::Operator;
use crate::api::addresses::{self, FloatingAddressResponse, MoveRequest};
use crate::api::operation::{ApiOperation, get_operation, post_operation};

/// Returns the operations for floating addresses.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation("/api/v1/addresses", "List floating addresses with their holders", addresses::list)
            .with_list_response::<FloatingAddressResponse>(),
        post_operation(
            "/api/v1/addresses/{address}/move",
            Operator,
            "Begin to move a floating address to another peer",
            addresses::begin_move,
        )
        .with_optional_body::<MoveRequest>()
        .with_response::<addresses::MoveResponse>(),
    ]
}
