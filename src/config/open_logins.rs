//! Finds logins that let every account of a provider pass without saying so. Pure.

use evenkeel_core::model::{Catalog, Hazard, ProblemCode, Route};

/// Returns a hazard for each login with `oidc` or `jwt` that has neither `users` nor `groups`.
pub(super) fn find_logins_for_everybody(catalog: &Catalog) -> Vec<Hazard> {
    let routes = catalog.routes().iter().filter(|route| route.enabled);
    routes.filter_map(find_hazard).collect()
}

fn find_hazard(Route { name, then, .. }: &Route) -> Option<Hazard> {
    let login = then.login.as_ref()?;
    // The roles of a dashboard name groups, and it refuses everybody else.
    if !login.users.is_empty() || !login.groups.is_empty() || then.dashboard.is_some() {
        return None;
    }

    let providers: Vec<String> = login
        .oidc
        .iter()
        .chain(&login.jwt)
        .map(|name| format!("\"{name}\""))
        .collect();
    let providers = providers.join(" or ");
    Some(Hazard {
        code: ProblemCode::LoginForEverybody,
        key: format!("route \"{name}\" then.login"),
        identity: format!("{name} {providers}"),
        wrong: format!("it has neither users nor groups, so every account at the provider {providers} passes"),
        hint: "add groups = [\"staff\"] or users = [\"ada\"]; if everybody may pass, add users = \"*\"".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use evenkeel_cluster::catalog::schema::{UnknownKeys, read_catalog};
    use serde_json::{Value, json};

    use super::*;

    fn hazards(then: &Value) -> Vec<Hazard> {
        let desired = json!({ "route": [{ "name": "crm", "then": then }] });
        let read = read_catalog(desired.as_object().unwrap(), UnknownKeys::Kept).unwrap();
        find_logins_for_everybody(&read.catalog)
    }

    #[test]
    fn everybody_has_to_be_written() {
        for (then, count) in [
            (json!({ "login": { "oidc": "corp" } }), 1),
            (json!({ "login": { "jwt": "corp", "preflight": true } }), 1),
            (json!({ "login": { "oidc": "corp", "users": "*" } }), 0),
            (json!({ "login": { "jwt": "corp", "groups": "sales" } }), 0),
            (json!({ "login": { "users": "cy" } }), 0),
            (
                json!({ "login": { "oidc": "corp" }, "dashboard": { "viewers": "sales" } }),
                0,
            ),
        ] {
            assert_eq!(hazards(&then).len(), count, "{then}");
        }
    }

    #[test]
    fn another_provider_is_a_new_hazard_and_another_session_is_not() {
        let identity = |login: Value| hazards(&json!({ "login": login })).remove(0).identity;
        let stored = identity(json!({ "oidc": "corp" }));
        assert_eq!(identity(json!({ "oidc": "corp", "session": "1h" })), stored);
        assert_ne!(identity(json!({ "oidc": "google" })), stored);
    }
}
