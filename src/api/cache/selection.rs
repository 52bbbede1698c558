//! Converts the URLs, tags or site of a purge to its selectors, and rejects what could never select a response.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use evenkeel_control::purges::SELECTORS_MAX;
use evenkeel_core::model::bounds::TARGET_BYTES_MAX;
use evenkeel_core::model::{HostPattern, PoolName, Route, parse_typed_host};
use evenkeel_core::route::{PurgeSelector, host_of, matches_pattern, purge_hash, write_page_name};
use evenkeel_core::settings::{Switch, shorten};
use evenkeel_core::view::View;

use super::PurgeCache;
use crate::api::operation::{ApiError, find_pool, site_with_host};

impl PurgeCache {
    /// Returns the selectors, with warnings about those that may select less than they are meant to.
    pub(super) fn to_selectors(&self, view: &View) -> Result<(Vec<PurgeSelector>, Vec<String>), ApiError> {
        self.check_combination()?;
        let routes: Vec<&Route> = view.routes().entries().iter().map(|entry| &entry.route).collect();

        let mut selectors = Vec::new();
        let mut hosts = BTreeSet::new();
        let mut warnings = Vec::new();
        if self.all {
            selectors.push(PurgeSelector::All);
        }
        if let Some(text) = &self.site {
            let site = find_site(&routes, text)?;
            selectors.push(PurgeSelector::Site(purge_hash(site.as_str().as_bytes())));
            hosts.insert(site.to_string());
        }
        if let Some(pool) = find_pool(view, self.pool.as_deref())? {
            selectors = select_pool(&routes, &pool)?;
            if selectors.is_empty() {
                warnings.push(format!("No site or route has a cache for pool {pool}."));
            }
        }

        for url in &self.urls {
            let (host, selector) = parse_url(url)?;
            if *url == host {
                warnings.push(format!(
                    "{host} is only the start page. For all pages, purge '{host}/*'."
                ));
            }
            selectors.push(selector);
            hosts.insert(host);
        }
        for tag in &self.tags {
            selectors.push(parse_tag(tag)?);
        }

        // The purge goes on, because another peer may have a later catalog.
        for host in hosts.iter().filter(|host| !may_have_cache(&routes, host)) {
            warnings.push(format!("No site or route has a cache for {host}. Check its spelling."));
        }
        Ok((selectors, warnings))
    }

    fn check_combination(&self) -> Result<(), ApiError> {
        let count = self.urls.len() + self.tags.len();
        let kinds = [count > 0, self.site.is_some(), self.pool.is_some(), self.all];

        let (message, hint) = match kinds.into_iter().filter(|is_set| *is_set).count() {
            0 => (
                "The purge names nothing".to_owned(),
                "Name URLs or tags, a site, or all.",
            ),
            2.. => (
                "A purge of a site, of a pool or of all cannot be combined with anything else".to_owned(),
                "Name only URLs and tags, only a site, only a pool, or only all. A tag applies to all sites.",
            ),
            _ if count > SELECTORS_MAX => (
                format!("The purge has {count} URLs and tags, but at most {SELECTORS_MAX} are allowed"),
                "Split it into several purges, or use a URL with * at its end.",
            ),
            _ => return Ok(()),
        };
        Err(ApiError::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "invalid_purge",
            message,
            hint,
        ))
    }
}

/// Returns the selectors for all responses that the nodes of a pool may have sent. They select more rather than less.
fn select_pool(routes: &[&Route], pool: &PoolName) -> Result<Vec<PurgeSelector>, ApiError> {
    let with_cache = routes
        .iter()
        .filter(|route| matches!(route.then.cache, Some(Switch::On(_))));
    let cached_sites: BTreeSet<Option<&str>> = with_cache
        .map(|route| route.site.as_ref().map(HostPattern::as_str))
        .collect();
    // Outside of sites, a route may switch the cache on for any later route, and for the pool of a listener.
    let may_store_anything = cached_sites.contains(&None);

    let mut sites = BTreeSet::new();
    let mut hosts = BTreeSet::new();
    for route in routes
        .iter()
        .filter(|route| route.then.pools().any(|used| used == pool))
    {
        let has_whole_hosts =
            !route.when.hosts.is_empty() && route.when.hosts.iter().all(|host| !host.as_str().contains('*'));
        match &route.site {
            Some(site) if may_store_anything || cached_sites.contains(&Some(site.as_str())) => {
                sites.insert(site.as_str());
            }
            None if may_store_anything && has_whole_hosts => {
                hosts.extend(route.when.hosts.iter().map(HostPattern::as_str));
            }
            None if may_store_anything => return Ok(vec![PurgeSelector::All]),
            _ => {}
        }
    }

    let count = sites.len() + hosts.len();
    if count > SELECTORS_MAX || (count == 0 && may_store_anything) {
        return Ok(vec![PurgeSelector::All]);
    }
    let mut selectors = Vec::from_iter(
        sites
            .iter()
            .map(|site| PurgeSelector::Site(purge_hash(site.as_bytes()))),
    );
    for host in hosts {
        selectors.push(parse_url(&format!("{host}/*"))?.1);
    }
    Ok(selectors)
}

fn find_site<'r>(routes: &[&'r Route], text: &str) -> Result<&'r HostPattern, ApiError> {
    let names = || routes.iter().filter_map(|route| route.site.as_ref());
    let site = site_with_host(routes.iter().copied(), text).or_else(|| names().find(|name| name.as_str() == text));
    if site.is_none() && may_have_cache(routes, text) {
        let why = format_args!(
            "no site has this host; for a route, purge the URL '{}/*'",
            shorten(text)
        );
        return Err(ApiError::bad_field("site", why));
    }
    site.ok_or_else(|| ApiError::unknown("site", text, names().map(HostPattern::as_str)))
}

/// Returns the host of a URL, and the selector for it. Its scheme and its port do not matter.
fn parse_url(url: &str) -> Result<(String, PurgeSelector), ApiError> {
    let invalid = |why: &str| {
        let example = "such as https://shop.example.com/products/*";
        ApiError::bad_field("urls", format_args!("{:?} {why}; write a URL {example}", shorten(url)))
    };
    if url.len() > 2 * TARGET_BYTES_MAX {
        return Err(invalid("is too long"));
    }

    // Clients never send the fragment.
    let text = url.split('#').next().unwrap_or_default().trim();
    let (text, is_prefix) = text.strip_suffix('*').map_or((text, false), |prefix| (prefix, true));
    if text.contains('*') {
        return Err(invalid(
            "has a * before its end, but only a last one stands for any text",
        ));
    }

    let has_scheme = |scheme: &&str| {
        text.get(..scheme.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(scheme))
    };
    let text = &text[["https://", "http://"].into_iter().find(has_scheme).map_or(0, str::len)..];
    let (authority, target) = text.split_at(text.find(['/', '?']).unwrap_or(text.len()));
    let host = String::from_utf8_lossy(host_of(authority.as_bytes()));
    let is_usable = !authority.contains('@') && !target.starts_with("//");
    let host = match parse_typed_host(&host) {
        Ok(host) if is_usable => host,
        _ => return Err(invalid("does not begin with a host")),
    };

    let slash = if target.starts_with('/') { "" } else { "/" };
    let mut name = Vec::new();
    write_page_name(
        host.as_str().as_bytes(),
        format!("{slash}{target}").as_bytes(),
        &mut name,
    );
    let selector = if is_prefix {
        PurgeSelector::Prefix(name.len(), purge_hash(&name))
    } else {
        PurgeSelector::Page(purge_hash(&name))
    };
    Ok((host.to_string(), selector))
}

fn parse_tag(tag: &str) -> Result<PurgeSelector, ApiError> {
    if tag.is_empty() || tag.contains([',', ' ', '\t', '*']) {
        let why = "is empty, or has a comma, a space or a *; name each tag in full";
        return Err(ApiError::bad_field("tags", format_args!("{:?} {why}", shorten(tag))));
    }
    Ok(PurgeSelector::Tag(purge_hash(tag.as_bytes())))
}

/// Returns true if a route with a cache may match requests for a host.
fn may_have_cache(routes: &[&Route], host: &str) -> bool {
    let matches_host = |pattern: &HostPattern| matches_pattern(pattern.as_str().as_bytes(), host.as_bytes(), true);
    let mut with_cache = routes
        .iter()
        .filter(|route| matches!(route.then.cache, Some(Switch::On(_))));
    with_cache.any(|route| route.when.hosts.is_empty() || route.when.hosts.iter().any(matches_host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_may_be_written_as_people_paste_it() {
        let page = |name: &str| PurgeSelector::Page(purge_hash(name.as_bytes()));
        let prefix = |name: &str| PurgeSelector::Prefix(name.len(), purge_hash(name.as_bytes()));

        for (url, expected) in [
            ("https://shop.test/a?b=1#top", page("shop.test/a?b=1")),
            ("HTTP://Shop.Test:8080/caf%C3%A9", page("shop.test/café")),
            ("shop.test", page("shop.test/")),
            ("shop.test?q=http://a/", page("shop.test/?q=http://a/")),
            ("https://bücher.test/a%2A", page("xn--bcher-kva.test/a*")),
            ("http://127.0.0.1:8000/", page("127.0.0.1/")),
            ("http://[::1]:8000/", page("[::1]/")),
            ("https://shop.test/products/*", prefix("shop.test/products/")),
            ("https://shop.test/a?*", prefix("shop.test/a?")),
            ("https://shop.test*", prefix("shop.test/")),
        ] {
            assert_eq!(
                parse_url(url).ok().map(|(_, selector)| selector),
                Some(expected),
                "{url}"
            );
        }
        for url in [
            "",
            "*",
            "/products/*",
            "https://shop.test/*.css",
            "https://*.test/",
            "ftp://shop.test/",
        ] {
            assert!(parse_url(url).is_err(), "{url}");
        }
    }
}
