//! The login of a client, whose user name chooses the exit.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::net::IpAddr;

use evenkeel_core::balance::hash::hash_bytes;
use evenkeel_core::login::{ProxyUserName, UserKind, is_named_in};
use evenkeel_core::model::RegionName;
use evenkeel_core::view::View;
use zeroize::Zeroizing;

use super::error::ProxyError;
use crate::login_grant::LoginGrant;
use crate::settings::ForwardProxySettings;
use crate::worker::Worker;

/// The user name and the password of a client, if it has sent them.
pub(super) type ClientLogin = Option<(String, Zeroizing<String>)>;

/// The exit that a user name asks for, and the login that permits it.
#[derive(Debug, Default)]
pub(super) struct ExitChoice {
    pub(super) region: Option<RegionName>,
    pub(super) session: Option<u64>,
    pub(super) grants: Vec<LoginGrant>,
}

impl ExitChoice {
    fn from_name(
        ProxyUserName { user, region, session }: ProxyUserName<'_>,
        grants: Vec<LoginGrant>,
    ) -> Result<Self, ProxyError> {
        let region = region.map(|region| region.to_ascii_lowercase().parse()).transpose();
        // All releases have to compute the same hash.
        let session = session.map(|session| hash_bytes(format!("{user}:{session}").as_bytes()));
        Ok(Self {
            region: region.map_err(|_| ProxyError::BAD_USER_NAME)?,
            session,
            grants,
        })
    }
}

/// Checks the login of a client, and returns the exit that its user name asks for.
pub(super) async fn authenticate(
    worker: &Worker,
    settings: &ForwardProxySettings,
    client: IpAddr,
    login: ClientLogin,
) -> Result<ExitChoice, ProxyError> {
    let Some((name, password)) = login else {
        return if settings.users.is_empty() {
            Ok(ExitChoice::default())
        } else {
            Err(ProxyError::NO_LOGIN)
        };
    };

    let name = ProxyUserName::parse(&name);
    let mut grants = Vec::new();
    if !settings.users.is_empty() {
        let hash = worker
            .shared
            .logins
            .check_password(UserKind::Proxy, name.user, password, client)
            .await?;
        if !is_named_in(name.user, &settings.users) {
            return Err(ProxyError::NO_ACCESS);
        }
        grants = vec![
            LoginGrant::Password(UserKind::Proxy, name.user.to_owned(), Some(hash)),
            LoginGrant::ProxyListener(name.user.to_owned()),
        ];
    }

    // Any exit would do for such a name, so its traffic would leave from another country without a notice.
    let is_misspelled = worker.with_view(|view| {
        let regions = LazyCell::new(|| list_regions(view));
        name.has_misspelled_region(!settings.users.is_empty(), |word| regions.contains(word))
    });
    if is_misspelled {
        return Err(ProxyError::BAD_USER_NAME);
    }
    ExitChoice::from_name(name, grants)
}

/// Returns the regions that have nodes.
fn list_regions(view: &View) -> BTreeSet<&str> {
    let nodes = view.pools().flat_map(|pool| &pool.settings().nodes);
    nodes
        .filter_map(|node| node.region.as_ref())
        .map(RegionName::as_str)
        .collect()
}
