//! Problems with the OpenID providers and the issuers of tokens on which requests at this peer depend.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use evenkeel_control::problems::{Problem, ProblemCode};
use evenkeel_core::model::ProviderName;
use evenkeel_core::sys;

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
    if !has_http {
        return Default::default();
    }

    let view = handles.view.load();
    let mut oidc = BTreeSet::new();
    let mut jwt = BTreeSet::new();
    for route in view.routes().entries().iter().map(|entry| &entry.route) {
        oidc.extend(route.then.login.iter().filter_map(|login| login.oidc.clone()));
        jwt.extend(route.then.login.iter().filter_map(|login| login.jwt.clone()));
        if route.when.needs_claims() {
            jwt.extend(handles.users.logins.issuer_names());
        }
    }
    [oidc, jwt]
}

/// Reads the providers that are in use, for as long as the peer runs.
pub(crate) async fn keep_refreshed(handles: &Handles) {
    let logins = &handles.users.logins;
    loop {
        sys::sleep_until_tick(REFRESH_INTERVAL).await;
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
    let logins = &handles.users.logins;
    let [oidc, jwt] = find_used(handles);

    let mut problems = Vec::new();
    for name in &oidc {
        match logins.provider(name.as_str()) {
            Some(provider) => problems.extend(provider.failure().map(|why| failing_provider("oidc", name, why))),
            None => problems.push(missing_provider("oidc", name)),
        }
    }
    for name in &jwt {
        match logins.issuer(name.as_str()) {
            Some(issuer) => problems.extend(issuer.failure().map(|why| failing_provider("jwt", name, why))),
            None => problems.push(missing_provider("jwt", name)),
        }
    }
    problems
}

fn failing_provider(section: &str, name: &ProviderName, why: impl Display) -> Problem {
    let message = format!("Logins may fail, because this peer cannot use [[{section}]] {name}: {why}.");
    let advice = "Check the provider, and its URL and secret in the settings. For a private authority, set `tls`.";
    Problem {
        name: format!("{section} {name}"),
        ..Problem::new(ProblemCode::ProviderFailing, message, advice)
    }
}

fn missing_provider(section: &str, name: &ProviderName) -> Problem {
    let message = format!("Nobody can log in at this peer, because it has no [[{section}]] with the name {name}.");
    let advice = "Add it to the settings of this peer.";
    Problem {
        name: format!("{section} {name}"),
        ..Problem::new(ProblemCode::LoginWithoutProvider, message, advice)
    }
}
