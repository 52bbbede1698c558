//! Problems with the OpenID providers and the issuers of tokens on which requests at this peer depend.

use std::collections::BTreeSet;
use std::time::Duration;

use evenkeel_control::problems::{Problem, ProblemCode};
use evenkeel_core::model::ProviderName;
use tokio::time::sleep;

use crate::peer::Handles;

/// Interval at which providers are read if that is due, so that a failure and its end show without a visitor.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the names of the `[[oidc]]` and of the `[[jwt]]` that the routes use at this peer.
fn find_used(handles: &Handles) -> [BTreeSet<ProviderName>; 2] {
    let has_http = handles
        .listeners
        .now()
        .iter()
        .any(|listener| matches!(listener.protocol, "http" | "https"));
    let (view, mut oidc, mut jwt) = (handles.view.load(), BTreeSet::new(), BTreeSet::new());
    for route in view
        .routes()
        .entries()
        .iter()
        .filter(|_| has_http)
        .map(|entry| &entry.route)
    {
        oidc.extend(route.then.login.iter().filter_map(|login| login.oidc.clone()));
        jwt.extend(route.then.login.iter().filter_map(|login| login.jwt.clone()));
        if route.when.needs_claims() {
            jwt.extend(handles.users.logins.issuer_names());
        }
    }
    [oidc, jwt]
}

/// Reads the providers that are in use, for as long as the API runs.
pub(crate) async fn keep_refreshed(handles: &Handles) {
    let logins = &handles.users.logins;
    loop {
        sleep(REFRESH_INTERVAL).await;
        let [oidc, jwt] = find_used(handles);
        for provider in oidc.iter().filter_map(|name| logins.provider(name.as_str())) {
            provider.refresh().await;
        }
        for issuer in jwt.iter().filter_map(|name| logins.issuer(name.as_str())) {
            issuer.refresh().await;
        }
    }
}

/// Describes the providers in use that this peer does not have, or cannot read.
pub(crate) fn provider_problems(handles: &Handles) -> Vec<Problem> {
    let (logins, [oidc, jwt]) = (&handles.users.logins, find_used(handles));
    let oidc = oidc
        .iter()
        .map(|name| ("oidc", name, logins.provider(name.as_str()).map(|of| of.failure())));
    let jwt = jwt
        .iter()
        .map(|name| ("jwt", name, logins.issuer(name.as_str()).map(|of| of.failure())));
    let problems = oidc.chain(jwt).filter_map(|(section, name, failure)| {
        let problem = if let Some(failure) = failure {
            let message = format!(
                "Logins may fail, because this peer cannot use [[{section}]] {name}: {}.",
                failure?
            );
            let advice =
                "Check the provider, and its URL and secret in the settings. For a private authority, set `tls`.";
            Problem::new(ProblemCode::ProviderFailing, message, advice)
        } else {
            let message =
                format!("Nobody can log in at this peer, because it has no [[{section}]] with the name {name}.");
            Problem::new(
                ProblemCode::LoginWithoutProvider,
                message,
                "Add it to the settings of this peer.",
            )
        };
        Some(Problem {
            name: format!("{section} {name}"),
            ..problem
        })
    });
    problems.collect()
}
