//! Operations for the users of sites and proxies.

use evenkeel_core::login::UserKind;

use crate::api::access::UserRole::Admin;
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation};
use crate::api::users::{self, UserResponse, UsersChangeResponse, UsersRequest};

/// Returns the operations for both lists of users.
pub(crate) fn operations() -> Vec<ApiOperation> {
    let lists = [
        (UserKind::Site, "/api/v1/site-users", "/api/v1/site-users/{user}"),
        (UserKind::Proxy, "/api/v1/proxy-users", "/api/v1/proxy-users/{user}"),
    ];
    let of_list = |(kind, all, one): (UserKind, &'static str, &'static str)| {
        let list = move |handles, uri| users::list(kind, handles, uri);
        let set = move |handles, uri, headers, body| users::set(kind, handles, uri, headers, body);
        let remove = move |handles, name, uri, headers| users::remove(kind, handles, name, uri, headers);
        let name = kind.as_str();
        [
            get_operation(all, format!("List {name} users"), list).with_list_response::<UserResponse>(),
            post_operation(all, Admin, format!("Add {name} users at all peers, or replace their passwords"), set)
                .with_body::<UsersRequest>()
                .with_response::<UsersChangeResponse>(),
            delete_operation(one, Admin, format!("Remove a {name} user at all peers"), remove)
                .with_response::<UsersChangeResponse>(),
        ]
    };
    lists.into_iter().flat_map(of_list).collect()
}
