//! The proxies that may name the client. nginx sets them for each server and location, and Evenkeel for each listener.

use evenkeel_core::model::Cidr;

use super::NginxContext;
use super::listeners::SharedListener;
use super::scope::BlockScope;
use super::server::ServerTranslator;
use crate::findings::{ImportReport, Note};
use crate::output::{PRIVATE_RANGES, PRIVATE_RANGES_MESSAGE, TomlTable};

/// The value of `real_ip_header` for the address in a PROXY header.
const PROXY_HEADER: &str = "proxy_protocol";
/// The values of `real_ip_header` whose senders also name the client in `X-Forwarded-For`.
const LIKE_FORWARDED_FOR: [&str; 2] = ["x-forwarded-for", "cf-connecting-ip"];

const OTHER_PROXIES: &str = "A listener has one list of trusted_proxies, so this block would see other clients than in \
                             nginx. Write the same set_real_ip_from in all servers of the port, and none in locations.";
const OTHER_HEADER: &str = "Evenkeel reads the client from X-Forwarded-For, which your proxy may pass on unchecked. Let \
                            it set that header, and name it in real_ip_header.";
const SEES_BALANCER: &str = "In nginx, this rule sees the balancer, and in Evenkeel the client in the PROXY header. Name \
                             the balancer in set_real_ip_from, with real_ip_header proxy_protocol. Then only it can connect.";

/// The senders that may name the client at one listener.
#[derive(Clone)]
pub(super) struct ListenerTrust {
    ranges: Vec<String>,
    has_proxy_protocol: bool,
    /// False in `stream`, where only a PROXY header can name the client.
    is_http: bool,
}

impl ListenerTrust {
    /// Joins the proxies that the servers of a listener trust, and reports what changes.
    pub(super) fn new(
        listener: &SharedListener<'_>,
        servers: &[&BlockScope<'_>],
        context: &mut NginxContext<'_, '_>,
    ) -> Self {
        let mut trust = Self {
            ranges: Vec::new(),
            has_proxy_protocol: listener.has_flag("proxy_protocol"),
            is_http: context.scope.block.name == "http",
        };
        for server in servers {
            for range in trust.ranges_of(server) {
                if range.parse::<Cidr>().is_ok() && !trust.ranges.iter().any(|known| known == range) {
                    trust.ranges.push(range.to_owned());
                }
            }
        }
        for server in servers {
            trust.report_differences(server, context.report);
        }

        if trust.has_proxy_protocol && trust.ranges.is_empty() {
            trust.ranges = PRIVATE_RANGES.map(str::to_owned).to_vec();
            context.report.add(Note::of_default(PRIVATE_RANGES_MESSAGE));
        }
        trust
    }

    /// Adds the keys of the listener.
    pub(super) fn write_keys(&self, keys: &mut TomlTable) {
        if self.has_proxy_protocol {
            keys.set("proxy_protocol", true);
            keys.set("proxy_protocol_required", true);
        }
        if !self.ranges.is_empty() {
            keys.set("trusted_proxies", self.ranges.clone());
        }
    }

    /// Returns the reason why the rules of a block would see another client than in nginx, if there is one.
    pub(super) fn find_mismatch(&self, scope: &BlockScope<'_>) -> Option<&'static str> {
        let source = self.source_of(scope);
        if self.has_proxy_protocol && (source != PROXY_HEADER || self.ranges_of(scope).is_empty()) {
            return Some(SEES_BALANCER);
        }
        if !self.has_same_ranges(scope) {
            return Some(OTHER_PROXIES);
        }

        let is_same_source = source == PROXY_HEADER || LIKE_FORWARDED_FOR.contains(&source.as_str());
        (!self.ranges.is_empty() && !is_same_source).then_some(OTHER_HEADER)
    }

    /// Returns the header from which nginx reads the client in a block, in lower case.
    fn source_of(&self, scope: &BlockScope<'_>) -> String {
        let default = if self.is_http { "x-real-ip" } else { PROXY_HEADER };
        scope.value("real_ip_header").unwrap_or(default).to_ascii_lowercase()
    }

    /// Returns the senders that nginx believes in a block, at this listener.
    fn ranges_of<'d>(&self, scope: &BlockScope<'d>) -> Vec<&'d str> {
        let written = scope.all(&["set_real_ip_from"]);
        if self.source_of(scope) == PROXY_HEADER && !self.has_proxy_protocol {
            return Vec::new();
        }
        written.into_iter().map(|directive| directive.arg(0)).collect()
    }

    fn has_same_ranges(&self, scope: &BlockScope<'_>) -> bool {
        let own = self.ranges_of(scope);
        own.iter().all(|range| self.ranges.iter().any(|known| known == range))
            && self.ranges.iter().all(|known| own.contains(&known.as_str()))
    }

    fn report_differences(&self, server: &BlockScope<'_>, report: &mut ImportReport) {
        let is_recursive = server.value("real_ip_recursive") == Some("on");
        let written = server.all(&["set_real_ip_from"]);
        for directive in written
            .iter()
            .filter(|directive| directive.arg(0).parse::<Cidr>().is_err())
        {
            report.add(Note::unsupported(
                directive,
                "Only IP addresses can be in trusted_proxies.",
            ));
        }

        let own = self.ranges_of(server);
        if self.ranges.iter().any(|known| !own.contains(&known.as_str())) {
            let message = "It also trusts the proxies that other servers of its port name in set_real_ip_from.";
            report.add(Note::different(server.block, message));
        }

        if self.has_proxy_protocol && !own.is_empty() {
            let note = Note::different(written[0], "With the PROXY protocol, only trusted_proxies can connect.");
            report.add(note.change("status", "*", ""));
        }

        let is_same_source = self.source_of(server) == "x-forwarded-for" && is_recursive;
        if self.is_http && !own.is_empty() && !is_same_source {
            let message = "The client is the last untrusted address in X-Forwarded-For. So proxies must send that header, \
                           and every client in these ranges can claim another address.";
            report.add(Note::different(
                server.get("real_ip_header").unwrap_or(written[0]),
                message,
            ));
        }
    }
}

impl<'d> ServerTranslator<'_, '_, 'd> {
    /// Returns the reason why a rule in this block cannot test the address of the client, if there is one.
    pub(super) fn find_client_mismatch(&self, scope: &BlockScope<'d>) -> Option<&'static str> {
        // nginx replaces the address with the settings of the server, before it looks at those of a location.
        let at_listener = |trust: &ListenerTrust| trust.find_mismatch(&self.root.scope).or(trust.find_mismatch(scope));
        self.facts.trust.iter().find_map(at_listener)
    }

    pub(super) fn trusts_proxies(&self) -> bool {
        self.facts.trust.iter().any(|trust| !trust.ranges.is_empty())
    }

    /// Returns a finding's message if other senders can name the client in this block than in nginx.
    pub(super) fn find_other_proxies(&self, scope: &BlockScope<'d>) -> Option<&'static str> {
        let are_same = self.facts.trust.iter().all(|trust| trust.has_same_ranges(scope));
        (!are_same).then_some(OTHER_PROXIES)
    }

    /// Reports the proxies of a location, unless its listeners have the same.
    pub(super) fn report_proxies_of_location(&mut self, scope: &BlockScope<'d>) {
        // The listeners have the settings of the server, whose differences are reported there.
        scope.dismiss(&["real_ip_recursive"]);
        for name in ["set_real_ip_from", "real_ip_header"] {
            let is_own = scope.owner_of(name).is_some_and(|block| block.name == "location");
            if is_own
                && let Some(directive) = scope.get(name)
                && let Some(message) = self.facts.trust.iter().find_map(|trust| trust.find_mismatch(scope))
            {
                self.note(Note::unsupported(directive, message).request_header("*"));
            }
        }
    }
}
