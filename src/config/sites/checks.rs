//! Makes the HTTP checks of a site look like its requests.
//!
//! Applications reject foreign hosts and redirect plain HTTP before any of their own code runs. The response to a check
//! without these headers says nothing about their health.

use evenkeel_core::model::HostPattern;
use evenkeel_core::settings::{DocumentTable, ValueContent};

use super::keys::{PassedKeys, Site};

/// Adds the host and the scheme of a site to the HTTP checks of a pool, unless they are written. `keys` are those of
/// the site or path that has the pool.
pub(super) fn complete_checks(pool: &mut DocumentTable, site: &Site, keys: &PassedKeys) {
    if !site.health_like_requests {
        return;
    }

    let exact_host = site
        .hosts
        .iter()
        .map(HostPattern::as_str)
        .find(|host| !host.contains('*'));
    let own_scheme = if site.https { "https" } else { "http" };
    let scheme = written_scheme(keys)
        .or_else(|| written_scheme(&site.keys))
        .unwrap_or(own_scheme);

    for check in pool.tables_mut("health") {
        if check.text("type") != Some("http") {
            continue;
        }

        if let Some(host) = exact_host
            && check.get("host").is_none()
        {
            check.set("host", ValueContent::from(host).at(&keys.origin));
        }
        if check.get("forwarded_proto").is_none() {
            check.set("forwarded_proto", ValueContent::from(scheme).at(&keys.origin));
        }
    }
}

/// Returns the scheme that `request_headers` gives all requests, as behind a proxy that ends TLS.
fn written_scheme(keys: &PassedKeys) -> Option<&str> {
    let headers = keys.table.get("request_headers")?.as_table()?.get("set")?.as_table()?;
    let (_, value) = headers
        .0
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case("x-forwarded-proto"))?;

    value
        .content
        .as_text()
        .filter(|scheme| matches!(*scheme, "http" | "https"))
}
