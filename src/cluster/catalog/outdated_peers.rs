//! Rejects changes that are unsafe while peers of an earlier release are in the cluster. Pure.

use super::replicated_value::CatalogBody;
use super::write::CatalogWriteError;
use crate::model::Route;

/// Rejects a new or changed route that depends on who the user is, if there are `outdated` peers. They ignore such a
/// route, and the next one may lead to the same application. Other changes stay possible.
pub(super) fn reject_new_logins(
    before: &CatalogBody,
    after: &CatalogBody,
    outdated: &[String],
) -> Result<(), CatalogWriteError> {
    if outdated.is_empty() || before.desired.get("route") == after.desired.get("route") {
        return Ok(());
    }
    let [before, after] = [before, after].map(|body| body.resolve().map(|read| read.catalog).unwrap_or_default());
    let is_new = |route: &&Route| route.needs_identity() && !before.routes().contains(route);
    let Some(route) = after.routes().iter().find(is_new) else { return Ok(()) };
    let message = format!(
        "route {} needs a login, but peers of an earlier release would ignore it and let everybody pass: {}; upgrade \
         or stop them first",
        route.name,
        outdated.join(", ")
    );
    Err(CatalogWriteError::Conflict { message })
}

#[cfg(test)]
mod tests {
    use super::super::json::parse_object;
    use super::*;

    #[test]
    fn only_new_logins_are_rejected_and_only_with_outdated_peers() {
        let body = |route: &str| {
            let desired = parse_object(format!(r#"{{"route":[{{"name":"a",{route}}}]}}"#).as_bytes()).unwrap();
            CatalogBody { desired, ..CatalogBody::default() }
        };
        let (plain, login) = (r#""then":{"refuse":403}"#, r#""then":{"login":{"users":"ada"}}"#);
        let claim = r#""when":{"not":{"claim":{"name":"admin"}}},"then":{"refuse":403}"#;
        let outdated = ["old-1".to_owned()];
        for (before, after, is_rejected) in
            [(plain, login, true), (plain, claim, true), (login, login, false), (login, plain, false)]
        {
            let result = reject_new_logins(&body(before), &body(after), &outdated);
            assert_eq!(result.is_err_and(|error| error.to_string().contains("old-1")), is_rejected, "{before} {after}");
            assert!(reject_new_logins(&body(before), &body(after), &[]).is_ok());
        }
    }
}
