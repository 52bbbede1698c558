//! Finds hosts for which no listener has a certificate, and for which none is ordered.

use evenkeel_core::model::{Catalog, SiteName};
use evenkeel_core::route::matches_pattern;
use evenkeel_core::tls::Certificate;

use super::settings::PeerSettings;

impl PeerSettings {
    /// Describes why clients cannot use HTTPS for a host; `None` if they can, or if that is not known.
    pub(crate) fn describe_missing_certificate(&self, catalog: &Catalog, host: &str) -> Option<String> {
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        let wildcard = host.split_once('.').map(|(_, rest)| format!("*.{rest}"));
        let names = || [&host].into_iter().chain(&wildcard).map(String::as_str);
        let mut ordered = catalog.certificates().iter().map(|certificate| &certificate.names);
        let ordered = ordered.find(|of| of.iter().any(|name| names().any(|wanted| wanted == name.as_str())));
        // A listener with files gets only those ordered certificates that share a name with a file.
        let serves = |file: &Certificate| {
            names().chain(ordered.into_iter().flatten().map(SiteName::as_str)).any(|name| file.lists_name(name))
        };
        let mut servers = self.proxy.listeners.iter().filter_map(|listener| Some(&listener.tls.as_ref()?.server));
        let has_tls = servers.clone().next().is_some();
        let is_served = match self.proxy.listeners[..] {
            // Without listeners, a catalog that orders no certificates may rely on files.
            [] => ordered.is_some() || catalog.certificates().is_empty(),
            _ => servers.any(|server| match server.certificates().next() {
                None => ordered.is_some(),
                Some(_) => server.certificates().any(serves),
            }),
        };
        // Nodes have the certificates for connections that are not decrypted.
        let routes = catalog.routes().iter().filter(|route| route.enabled && !route.when.needs_http());
        let mut passed = routes.filter(|route| route.then.end.is_some()).flat_map(|route| &route.when.server_names);
        let is_passed = passed.any(|name| matches_pattern(name.as_str().as_bytes(), host.as_bytes(), true));
        let advice = match (has_tls || self.proxy.listeners.is_empty(), ordered) {
            (false, _) => "add a listener with `tls`",
            (true, None) => "add the name to a [[certificate]], or its files to the listener",
            (true, Some(_)) => "write tls = {} in the listener, so that it uses the certificates of the catalog",
        };
        (!is_served && !is_passed).then(|| format!("there is no certificate for {host}; {advice}"))
    }
}
