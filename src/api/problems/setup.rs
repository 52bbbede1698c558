//! Problems with the way in which this peer is set up: its settings file, its catalog, its users and its secrets.

use std::cell::LazyCell;

use evenkeel_cluster::catalog::schema::is_about_empty_pool;
use evenkeel_control::problems::{Problem, ProblemCode, join_names};
use evenkeel_core::login::UserKind;
use evenkeel_core::model::TextPattern;
use evenkeel_core::route::matches_pattern;
use evenkeel_core::settings::Warning;
use evenkeel_core::view::View;
use evenkeel_proxy::Protocol;

use crate::api::catalog::hazards;
use crate::api::operation::rfc3339_from_ms;
use crate::api::reload::CONFLICT_HINT;
use crate::peer::Handles;

/// Describes everything that is wrong with the setup.
pub(crate) fn setup_problems(handles: &Handles, view: &View) -> Vec<Problem> {
    let applied = handles.catalog.applied();
    // Pools without nodes are problems of their own, if clients need them.
    let of_catalog = applied.warnings.iter().filter(|warning| !is_about_empty_pool(warning));
    let mut found: Vec<Problem> = of_catalog
        .chain(&handles.catalog_warnings(&applied.catalog))
        .map(describe_warning)
        .collect();

    if let Some(status) = handles.settings.load().as_ref() {
        found.extend(status.problems.clone());
    }
    found.extend(rejected_file(handles));
    found.extend(hazards::find_problems(handles, &applied.catalog));
    found.extend(logins_without_users(handles, view));
    found.extend(missing_passwords(handles));
    found.extend(unreadable_secrets(handles));
    found.extend(unsaved_secrets(handles));
    found
}

/// Returns a problem if the catalog lacks the changes of a followed file, which may be protections.
fn rejected_file(handles: &Handles) -> Option<Problem> {
    let reason = handles.catalog_file.rejection()?;
    let message = format!("The catalog in the settings file is not applied: {reason}.");
    Some(Problem::new(ProblemCode::ReloadRejected, message, CONFLICT_HINT).named("catalog"))
}

fn describe_warning(Warning { key, message, .. }: &Warning) -> Problem {
    // One key can have several warnings.
    let name = format!("{key} {:x}", xxhash_rust::xxh3::xxh3_64(message.as_bytes()));
    let place = if key.is_empty() {
        String::new()
    } else {
        format!(", {key}")
    };
    Problem {
        name,
        ..Problem::new(
            ProblemCode::CatalogWarning,
            format!("In the catalog{place}: {message}."),
            "",
        )
    }
}

/// Returns a problem for each route and proxy listener where nobody can log in: it requires a password, but none of
/// the users that it allows has a password.
fn logins_without_users(handles: &Handles, view: &View) -> Vec<Problem> {
    let Some(status) = handles.settings.load_full() else {
        return Vec::new();
    };
    let listeners = &status.settings.proxy.listeners;
    let load_lazily = |kind| LazyCell::new(move || handles.users.list(kind).unwrap_or_default());
    let site_users = load_lazily(UserKind::Site);
    let proxy_users = load_lazily(UserKind::Proxy);
    let mut found = Vec::new();

    let has_http = listeners
        .iter()
        .any(|listener| matches!(listener.protocol, Protocol::Http(_)));
    if has_http {
        for route in view.routes().entries().iter().map(|entry| &entry.route) {
            let Some(login) = &route.then.login else { continue };
            let needs_password = login.oidc.is_none() && login.jwt.is_none();
            if needs_password && admits_none(&login.users, &site_users) {
                found.push(login_without_users(format!("route {}", route.name), ""));
            }
        }
    }

    for listener in listeners {
        if let Protocol::Proxy(proxy) = &listener.protocol
            && !proxy.users.is_empty()
            && admits_none(&proxy.users, &proxy_users)
        {
            found.push(login_without_users(format!("listener {}", listener.name), " --proxy"));
        }
    }
    found
}

fn admits_none(patterns: &[TextPattern], users: &[(String, u64)]) -> bool {
    let admits = |name: &str| {
        patterns
            .iter()
            .any(|pattern| matches_pattern(pattern.as_str().as_bytes(), name.as_bytes(), true))
    };
    !users.iter().any(|(name, _)| admits(name))
}

/// Describes one such login. `flag` selects its list of users in `evenkeel users`.
fn login_without_users(name: String, flag: &str) -> Problem {
    let message = format!("Nobody can log in at {name}, because none of its `users` has a password.");
    let advice = format!("Run `evenkeel users set NAME{flag}`.");
    Problem {
        name,
        ..Problem::new(ProblemCode::LoginWithoutUsers, message, advice)
    }
}

/// Describes the passwords of which this peer has only heard from a witness. It does not know the names of their users.
fn missing_passwords(handles: &Handles) -> Option<Problem> {
    let origins = handles.users.missing_passwords();
    let changes = origins
        .iter()
        .map(|origin| format!("{} at {}", origin.peer, rfc3339_from_ms(origin.at_ms)));
    let changes = join_names(changes, origins.len());
    let message = format!("Some users are refused, because this peer lacks the passwords that were set on {changes}.");
    let advice = "Start a peer that has them. If there is none, set them again with `evenkeel users set`.";
    (!origins.is_empty()).then(|| Problem::new(ProblemCode::PasswordsMissing, message, advice))
}

/// Describes the changes that this peer cannot save, unless the election has found its disk failing too.
fn unsaved_secrets(handles: &Handles) -> Option<Problem> {
    let error = handles.shared_entries.disk_error()?;
    if handles.disk_error().is_some() {
        return None;
    }

    let message = format!("This peer cannot save changes of users and certificates on its disk: {error}.");
    Some(Problem::new(
        ProblemCode::DiskFailing,
        message,
        "Free some space, correct the permissions, or replace the disk.",
    ))
}

/// Describes the saved secrets that this peer could not read, and has not got from another peer.
fn unreadable_secrets(handles: &Handles) -> Option<Problem> {
    let files = handles.shared_entries.unreadable_files();
    let names = join_names(files.iter().map(|file| file.display()), files.len());
    let message = format!("This peer could not read {names} when it started, so users or certificates may be missing.");
    let advice = "Correct the owner or restore the files, and restart the peer. If they are lost, delete them.";
    (!files.is_empty()).then(|| Problem::new(ProblemCode::SecretsUnreadable, message, advice))
}
