//! Ends the tunnels and long responses of users who have lost their access.

use std::pin::Pin;
use std::time::Duration;

use evenkeel_core::login::{Identity, PasswordHash, UserKind, is_named_in};
use evenkeel_core::model::RouteName;
use tokio::time::sleep;

use crate::listen::OpenListener;
use crate::settings::Protocol;
use crate::worker::Worker;

/// Interval of the checks. A timer costs no lock, unlike a subscription to changes that all workers share.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A fact because of which a request has passed a login.
#[derive(Debug)]
pub(crate) enum LoginGrant {
    /// The user has the password with this hash; `None`: the user was removed during the login.
    Password(UserKind, String, Option<PasswordHash>),
    /// The login of this route lets the user pass.
    Route(RouteName, Identity),
    /// The `users` of the proxy listener include this name.
    ProxyListener(String),
}

impl LoginGrant {
    fn is_valid(&self, worker: &Worker, listener: &OpenListener) -> bool {
        match self {
            Self::Password(kind, name, hash) => {
                hash.is_some() && worker.shared.logins.password_hash(*kind, name) == *hash
            }
            Self::Route(name, user) => worker.with_view(|view| {
                // A route that is gone may only have been renamed with its site.
                let entry = view.routes().entries().iter().find(|entry| entry.route.name == *name);
                let login = entry.and_then(|entry| entry.route.then.login.as_ref());
                login.is_none_or(|login| user.find_refusal(login).is_none())
            }),
            Self::ProxyListener(user) => match &listener.with_latest_settings().settings().protocol {
                Protocol::Proxy(proxy) => proxy.users.is_empty() || is_named_in(user, &proxy.users),
                Protocol::Http(_) | Protocol::Tcp(_) => false,
            },
        }
    }
}

/// Runs `work` for as long as all grants are valid. Returns `None` if one is not: the caller then drops `work`.
pub(crate) async fn run_while_granted<T>(
    worker: &Worker,
    listener: &OpenListener,
    grants: &[LoginGrant],
    mut work: Pin<&mut impl Future<Output = T>>,
) -> Option<T> {
    loop {
        tokio::select! {
            biased;
            result = &mut work => return Some(result),
            () = sleep(CHECK_INTERVAL), if !grants.is_empty() => {}
        }
        if !grants.iter().all(|grant| grant.is_valid(worker, listener)) {
            return None;
        }
    }
}
