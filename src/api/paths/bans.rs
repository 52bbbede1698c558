//! Operations for bans of clients.

use crate::api::access::UserRole::Operator;
use crate::api::bans::{self, BanRequest, BanResponse};
use crate::api::operation::parameters::BANNED_CLIENT;
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation};

const BANS: &str = "/api/v1/bans";

/// Returns the operations for bans.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation(BANS, "List banned clients", bans::list).with_list_response::<BanResponse>(),
        post_operation(BANS, Operator, "Ban a client at all peers", bans::add)
            .with_body::<BanRequest>()
            .with_response::<BanResponse>(),
        delete_operation(BANS, Operator, "End the ban of a client at all peers", bans::remove)
            .with_query([BANNED_CLIENT])
            .with_response::<BanResponse>(),
    ]
}
