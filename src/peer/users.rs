//! Creates the users and providers of a peer.

use std::sync::Arc;

use evenkeel_cluster::secrets::Secrets;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_control::users::UsersHandle;
use evenkeel_core::login::Logins;
use evenkeel_core::rate_limit::Limiter;
use evenkeel_core::tls::NodeTlsCell;

use super::settings::PeerSettings;

/// Creates the users and providers, and adds their child.
pub(super) fn build_users(
    settings: &PeerSettings,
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
