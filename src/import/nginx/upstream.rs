//! The nodes and the balancing of an `upstream`, or of a single address.

use super::NginxContext;
use super::scope::BlockScope;
use super::variables::header_name;
use crate::findings::{Closed, Note};
use crate::output::{CONNECT_TIME_MAX, TomlTable, Value, node_address, set_retry_causes};
use crate::source::Directive;

/// A pool before it has a name.
pub(super) struct UpstreamPool {
    pub(super) nodes: Vec<TomlTable>,
    pub(super) keys: TomlTable,
}

impl UpstreamPool {
    /// Reads the pool for `authority`, which is the name of an `upstream` or an address.
    pub(super) fn new(
        pass: &Directive,
        authority: &str,
        has_tls: bool,
        scope: &BlockScope<'_>,
        context: &mut NginxContext<'_, '_>,
    ) -> Result<Self, Closed> {
        let mut pool = Self {
            nodes: Vec::new(),
            keys: TomlTable::default(),
        };
        match context.upstreams.get(authority) {
            Some(upstream) => pool.read_upstream(upstream.used(), has_tls, context)?,
            None => pool.add_node(pass, authority, has_tls, if has_tls { 443 } else { 80 }, context)?,
        }

        if let Some(time) = scope.time("proxy_connect_timeout") {
            pool.keys.set("connect_timeout", Value::time(time, CONNECT_TIME_MAX));
        }
        if let Some(next) = scope.get("proxy_next_upstream") {
            if next.has_arg("off") {
                pool.keys.set("retries", 0_u64);
            } else if !next.has_arg("on") {
                let causes = next.args.iter().filter_map(|word| retry_cause(word)).collect();
                context.report.add(set_retry_causes(&mut pool.keys, next, &causes));
            }
        }
        if has_tls {
            pool.add_tls_profile(pass, authority, scope, context);
        }
        Ok(pool)
    }

    fn add_node(
        &mut self,
        directive: &Directive,
        address: &str,
        has_tls: bool,
        default_port: u16,
        context: &mut NginxContext<'_, '_>,
    ) -> Result<(), Closed> {
        let Some(address) = node_address(address, Some(default_port), has_tls) else {
            return Err(context.report.close(directive, "This is not the address of a node."));
        };
        if address.starts_with("unix:") {
            context.report.add(Note::of_socket(directive));
        }
        self.nodes.push(TomlTable::with_key("address", address));
        Ok(())
    }

    fn read_upstream(
        &mut self,
        upstream: &Directive,
        has_tls: bool,
        context: &mut NginxContext<'_, '_>,
    ) -> Result<(), Closed> {
        for server in upstream
            .children_named("server")
            .filter(|server| !server.has_arg("down"))
        {
            self.add_node(server, server.arg(0), has_tls, 80, context)?;
            let number = |name: &str| server.parameter(name)?.parse::<u64>().ok();
            let Some(node) = self.nodes.last_mut() else { continue };

            if let Some(weight) = number("weight").filter(|weight| *weight > 1) {
                node.set("weight", weight.min(1_000));
            }
            if let Some(connections) = number("max_conns").filter(|connections| *connections > 0) {
                node.set("max_connections", connections.min(1_000_000));
            }
            if server.has_arg("backup") {
                node.set("backup", true);
            }
        }

        if self.nodes.len() > 1 {
            self.keys.set("strategy", "round_robin");
        }
        for directive in &upstream.children {
            match directive.name.as_str() {
                "server" | "zone" | "keepalive" | "keepalive_requests" | "keepalive_time" | "keepalive_timeout" => {}
                "least_conn" | "random" | "ip_hash" | "hash" => self.set_strategy(directive.used(), context),
                _ => context.report.add(Note::unsupported(
                    directive,
                    "Pools have no such setting; it is left out.",
                )),
            }
        }
        Ok(())
    }

    fn set_strategy(&mut self, directive: &Directive, context: &mut NginxContext<'_, '_>) {
        let strategy = match directive.name.as_str() {
            "least_conn" => "least_connections",
            "random" if directive.has_arg("two") => "p2c",
            "hash" => "consistent_hash",
            name => name,
        };
        self.keys.set("strategy", strategy);
        if directive.name != "hash" {
            return;
        }

        let variable = directive.arg(0).trim_start_matches('$');
        let key = match variable.split_once('_') {
            _ if variable.contains(['$', '{']) => None,
            _ if matches!(variable, "uri" | "request_uri") => Some("uri".to_owned()),
            _ if variable.ends_with("remote_addr") => Some("client_ip".to_owned()),
            Some(("cookie", name)) => Some(format!("cookie:{name}")),
            Some(("arg", name)) => Some(format!("query:{name}")),
            _ => header_name(variable).map(|name| format!("header:{name}")),
        };
        match key {
            Some(key) => self.keys.set("hash", key),
            None => context.report.add(Note::different(
                directive,
                "The key is the address of the client. See hash of the pool.",
            )),
        }
    }

    fn add_tls_profile(
        &mut self,
        pass: &Directive,
        authority: &str,
        scope: &BlockScope<'_>,
        context: &mut NginxContext<'_, '_>,
    ) {
        let mut profile = TomlTable::default();
        for (directive, key) in [
            ("proxy_ssl_trusted_certificate", "ca_file"),
            ("proxy_ssl_certificate", "certificate_file"),
            ("proxy_ssl_certificate_key", "key_file"),
        ] {
            if let Some(path) = scope.value(directive) {
                profile.set(key, context.absolute(path));
            }
        }
        if let Some(name) = scope.value("proxy_ssl_name").filter(|name| !name.contains('$')) {
            profile.set("server_name", name);
        }
        if !profile.is_empty() {
            self.keys.set("tls", context.output.tls_profile(authority, profile));
        }

        if scope.value("proxy_ssl_verify") != Some("on") {
            let message =
                "The certificates of nodes are always verified. For your own, set ca_file in a [[tls]] of the pool.";
            context.report.add(
                Note::different(pass, message)
                    .for_statuses(&[502])
                    .change("status", "*", 502),
            );
        }
    }
}

/// Returns the entry of `retry_on` for a word of `proxy_next_upstream`.
fn retry_cause(word: &str) -> Option<&str> {
    match word {
        "error" | "invalid_header" => Some("broken"),
        "timeout" => Some("timeout"),
        _ => word.strip_prefix("http_"),
    }
}
