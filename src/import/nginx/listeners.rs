//! The listeners for the `listen` directives of all servers. nginx has some settings for each server that Evenkeel has
//! for each listener.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::NginxContext;
use super::client_address::ListenerTrust;
use super::scope::BlockScope;
use crate::findings::{Closed, ImportReport, Note};
use crate::output::{
    IDLE_TIME_MAX, RESPONSE_TIME_MAX, TomlTable, Value, is_hidden_by, joined_address, parse_listen_address,
    set_default_certificate,
};
use crate::source::Directive;

/// The directives that restrict TLS handshakes, and have no effect without TLS.
pub(super) const HANDSHAKE_GUARDS: [&str; 3] = ["ssl_verify_client", "ssl_client_certificate", "ssl_reject_handshake"];

/// A listener with the servers that have it.
pub(super) struct SharedListener<'d> {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    /// Its `listen` directives, each with the position of its server.
    listens: Vec<(usize, Option<&'d Directive>)>,
}

impl SharedListener<'_> {
    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.listens
            .iter()
            .any(|(_, listen)| listen.is_some_and(|listen| listen.has_arg(flag)))
    }

    /// Returns the positions of its servers, in their order.
    pub(super) fn servers(&self) -> Vec<usize> {
        let mut servers: Vec<usize> = self.listens.iter().map(|(server, _)| *server).collect();
        servers.sort_unstable();
        servers.dedup();
        servers
    }

    pub(super) fn has_server(&self, server: usize) -> bool {
        self.listens.iter().any(|(own, _)| *own == server)
    }

    /// Returns an error if a server has only IPv6, and would get the IPv4 clients of other servers.
    pub(super) fn check_address_families(&self, server: usize, report: &mut ImportReport) -> Result<(), Closed> {
        let own = self
            .listens
            .iter()
            .filter(|(own, _)| *own == server)
            .map(|(_, listen)| *listen);
        let own: Vec<Option<&Directive>> = own.collect();
        let is_ipv6 = |listen: &Option<&Directive>| listen.is_some_and(|listen| listen.arg(0).starts_with('['));
        let Some(first) = own.iter().flatten().next() else {
            return Ok(());
        };
        if !self.address.is_ipv6() || !self.address.ip().is_unspecified() {
            return Ok(());
        }

        if own.iter().all(is_ipv6) && !first.has_arg("ipv6only=off") {
            if !self.listens.iter().all(|(_, listen)| is_ipv6(listen)) {
                return Err(report.close(
                    first,
                    "The listener also takes IPv4. If this server may get it, add a listen for it.",
                ));
            }
            report.add(Note::different(first, "The listener also takes IPv4."));
        } else if !own.iter().any(is_ipv6) {
            report.add(Note::different(
                first,
                "This server also gets the IPv6 clients of the port.",
            ));
        }
        Ok(())
    }

    /// Returns the server that has `default_server`.
    pub(super) fn marked_default(&self) -> Option<usize> {
        let is_marked = |listen: &Directive| listen.has_arg("default_server") || listen.has_arg("default");
        let (server, _) = self.listens.iter().find(|(_, listen)| listen.is_some_and(is_marked))?;
        Some(*server)
    }

    /// Returns the server that nginx uses for unknown hosts.
    pub(super) fn default_server(&self) -> usize {
        self.marked_default()
            .or(self.servers().first().copied())
            .unwrap_or_default()
    }
}

/// Returns the listeners for these `server` blocks.
pub(super) fn collect<'d>(servers: &[&'d Directive], context: &mut NginxContext<'_, 'd>) -> Vec<SharedListener<'d>> {
    let mut listeners: Vec<SharedListener<'d>> = Vec::new();
    for (position, server) in servers.iter().enumerate() {
        let mut listens: Vec<Option<&Directive>> = server.children_named("listen").map(Some).collect();
        if listens.is_empty() {
            listens.push(None);
        }

        for listen in listens {
            let Some(address) = listen.map_or(parse_address("80"), |listen| read_address(listen, context)) else {
                continue;
            };
            let joined = listeners
                .iter_mut()
                .find_map(|known| Some((joined_address(known.address, address)?, known)));
            match joined {
                Some((joined, known)) => {
                    known.address = joined;
                    known.listens.push((position, listen));
                }
                None => listeners.push(SharedListener {
                    name: String::new(),
                    address,
                    listens: vec![(position, listen)],
                }),
            }
        }
    }

    let addresses: Vec<SocketAddr> = listeners.iter().map(|listener| listener.address).collect();
    listeners.retain(|listener| {
        if !addresses
            .iter()
            .any(|wildcard| is_hidden_by(listener.address, *wildcard))
        {
            return true;
        }

        for listen in listener.listens.iter().filter_map(|(_, listen)| *listen) {
            let message = "Another listen has all addresses of this port, and its servers get the requests. Give this \
                           server a port of its own, or list the other addresses there.";
            context.report.add(Note::unsupported(listen, message).any_change("*"));
        }
        false
    });

    for listener in &mut listeners {
        let blocks = listener
            .servers()
            .into_iter()
            .map(|server| servers[server])
            .chain([context.scope.block]);
        let checks_clients = blocks
            .flat_map(|block| block.children_named("ssl_verify_client"))
            .any(|verify| verify.arg(0) != "off");
        listener.name = context
            .output
            .name_listener(listener.address, checks_clients && listener.has_flag("ssl"));
    }
    listeners
}

fn read_address(listen: &Directive, context: &mut NginxContext<'_, '_>) -> Option<SocketAddr> {
    if listen.has_arg("quic") {
        context
            .report
            .add(Note::different(listen, "There is no HTTP/3, so clients use HTTP/2."));
        return None;
    }

    let address = parse_address(listen.arg(0));
    if address.is_some() && !listen.has_arg("udp") {
        return address;
    }

    let message = "A listener needs an IP address and one TCP port. This one is left out.";
    let mut note = Note::unsupported(listen, message);
    if let Some(address) = address {
        note = note.for_port(address.port()).change("status", "*", "");
    }
    context.report.add(note);
    None
}

fn parse_address(text: &str) -> Option<SocketAddr> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Some(SocketAddr::new(address, 80));
    }
    parse_listen_address(&if text.contains(':') {
        text.to_owned()
    } else {
        format!(":{text}")
    })
}

pub(super) fn has_tls(listener: &SharedListener<'_>, scopes: &[&BlockScope<'_>]) -> bool {
    listener.has_flag("ssl") || scopes.iter().any(|scope| scope.value("ssl") == Some("on"))
}

/// Returns the certificates of a server, as a listener has them.
fn certificates_of(scope: &BlockScope<'_>, context: &mut NginxContext<'_, '_>) -> Vec<TomlTable> {
    let mut certificates = Vec::new();
    let keys = scope.all(&["ssl_certificate_key"]);
    for (certificate, key) in scope.all(&["ssl_certificate"]).into_iter().zip(keys) {
        if certificate.arg(0).contains('$') {
            let message = "The path of a certificate cannot have variables. List the files in the listener.";
            context.report.add(Note::unsupported(certificate, message));
            continue;
        }

        let files = TomlTable::with_key("certificate_file", context.absolute(certificate.arg(0)));
        certificates.push(files.with("key_file", context.absolute(key.arg(0))));
    }
    certificates
}

/// Returns the `tls` of a listener with these servers, of which `default` is the one for unknown names.
pub(super) fn tls_keys(
    scopes: &[&BlockScope<'_>],
    default: &BlockScope<'_>,
    context: &mut NginxContext<'_, '_>,
) -> TomlTable {
    let mut certificates: Vec<TomlTable> = Vec::new();
    for scope in scopes {
        for files in certificates_of(scope, context) {
            if !certificates.contains(&files) {
                certificates.push(files);
            }
        }
    }

    let mut tls = TomlTable::default();
    if !certificates.is_empty() {
        tls.set("certificates", certificates);
    }
    if default.value("ssl_reject_handshake") != Some("on") {
        let own = certificates_of(default, context);
        set_default_certificate(&mut tls, own.first(), context.files, context.report);
    }

    let versions: Vec<Option<&Directive>> = scopes.iter().map(|scope| scope.get("ssl_protocols")).collect();
    if versions.iter().flatten().any(|allowed| allowed.args == ["TLSv1.3"]) {
        tls.set("min_version", "1.3");
    }
    for allowed in versions
        .iter()
        .flatten()
        .filter(|allowed| allowed.has_arg("TLSv1") || allowed.has_arg("TLSv1.1"))
    {
        context
            .report
            .add(Note::different(allowed, "Clients need TLS 1.2 or later."));
    }

    if let Some(keys) = shared_client_certificates(scopes, context) {
        tls.set("client_certificates", keys);
    }
    tls
}

/// Returns `client_certificates` for a server.
fn client_certificates(scope: &BlockScope<'_>, context: &NginxContext<'_, '_>) -> Option<TomlTable> {
    let mode = scope.value("ssl_verify_client").filter(|mode| *mode != "off")?;
    let authority = scope.value("ssl_client_certificate")?;
    Some(TomlTable::with_key("ca_file", context.absolute(authority)).with("required", mode == "on"))
}

/// Returns `client_certificates` if all servers of a listener have the same.
fn shared_client_certificates(scopes: &[&BlockScope<'_>], context: &NginxContext<'_, '_>) -> Option<TomlTable> {
    let first = client_certificates(scopes.first()?, context)?;
    let is_same = |scope: &&BlockScope<'_>| client_certificates(scope, context).as_ref() == Some(&first);
    scopes.iter().all(is_same).then_some(first)
}

/// Returns an error if a server asks for client certificates, and a listener with these servers does not.
pub(super) fn check_client_certificates(
    scope: &BlockScope<'_>,
    scopes: &[&BlockScope<'_>],
    context: &mut NginxContext<'_, '_>,
) -> Result<(), Closed> {
    match scope.get("ssl_verify_client") {
        Some(verify) if verify.arg(0) != "off" && shared_client_certificates(scopes, context).is_none() => {
            let message = "Client certificates apply to a whole listener, and need ssl_client_certificate. Give this \
                           server a port of its own.";
            Err(context.report.close(verify, message))
        }
        Some(verify) if verify.arg(0) != "off" => {
            context.report.add(Note::of_client_certificates(verify));
            Ok(())
        }
        _ => {
            scope.dismiss(&["ssl_client_certificate"]);
            Ok(())
        }
    }
}

/// Adds an HTTP listener to the output. `scopes` are its servers, and `default` is the one for unknown hosts.
pub(super) fn add_http_listener(
    listener: &SharedListener<'_>,
    scopes: &[&BlockScope<'_>],
    default: &BlockScope<'_>,
    trust: &ListenerTrust,
    context: &mut NginxContext<'_, '_>,
) {
    let mut keys = TomlTable::with_key("buffer_responses", true);
    trust.write_keys(&mut keys);

    if let Some(time) = default.time("keepalive_timeout") {
        keys.set("keep_alive_timeout", Value::time(time, RESPONSE_TIME_MAX));
    }
    let read_times = scopes
        .iter()
        .filter_map(|scope| scope.longest_time_inside("proxy_read_timeout"));
    if let Some(time) = read_times.max().filter(|time| *time > Duration::from_secs(5 * 60)) {
        keys.set("stream_idle_timeout", Value::time(time, RESPONSE_TIME_MAX));
        if time > Duration::from_secs(60 * 60) {
            keys.set("tunnel_idle_timeout", Value::time(time, IDLE_TIME_MAX));
        }
    }

    for log in scopes
        .iter()
        .filter_map(|scope| scope.get("access_log"))
        .filter(|log| log.arg(0) != "off")
    {
        keys.set("access_log", TomlTable::with_key("format", "combined"));
        let message = "Requests are logged to the journal, in the combined format. See access_log of the listener.";
        context.report.add(Note::different(log, message));
    }

    if has_tls(listener, scopes) {
        keys.set("tls", tls_keys(scopes, default, context));
    }
    context.output.add_listener(&listener.name, listener.address, keys);
}
