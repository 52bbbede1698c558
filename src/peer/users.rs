//! Creates the users and providers of a peer.

use std::sync::Arc;

use super::settings::Settings;
use crate::login::Logins;
use crate::rate_limit::Limiter;
use crate::secrets::Secrets;
use crate::supervise::ChildSpec;
use crate::tls::NodeTlsCell;
use crate::users::UsersHandle;

/// Creates the users and providers, and adds their child.
pub(super) fn build_users(
    settings: &Settings,
    secrets: &Secrets,
    (limiter, tls): (&Arc<Limiter>, &NodeTlsCell),
    children: &mut Vec<ChildSpec>,
) -> UsersHandle {
    let logins = Logins::new(limiter, tls.clone());
    logins.set_providers(&settings.providers);
    let (handle, child) = UsersHandle::new(secrets.clone(), Arc::new(logins));
    children.push(child);
    handle
}
