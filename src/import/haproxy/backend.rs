//! The pool for the servers of a section.

use std::time::Duration;

use super::HaproxyContext;
use super::checks::health_keys;
use super::section::{ProxySection, parse_time};
use crate::findings::{Closed, Note};
use crate::output::{CONNECT_TIME_MAX, RESPONSE_TIME_MAX, TomlTable, Value, node_address, set_retry_causes};
use crate::source::Directive;

/// The options of a server that stand alone. All others have a value.
const FLAGS: [&str; 12] = [
    "backup",
    "check",
    "check-ssl",
    "check-send-proxy",
    "disabled",
    "enabled",
    "ssl",
    "send-proxy*",
    "no-*",
    "force-*",
    "tfo",
    "agent-check",
];
/// The options that are translated, or that only tune HAProxy.
const KNOWN_OPTIONS: [&str; 36] = [
    "backup",
    "check",
    "check-ssl",
    "check-send-proxy",
    "check-sni",
    "disabled",
    "enabled",
    "ssl",
    "send-proxy",
    "send-proxy-v2",
    "no-*",
    "tfo",
    "port",
    "inter",
    "fastinter",
    "downinter",
    "rise",
    "fall",
    "weight",
    "maxconn",
    "minconn",
    "maxqueue",
    "cookie",
    "verify",
    "verifyhost",
    "sni",
    "ca-file",
    "crt",
    "alpn",
    "proto",
    "on-marked-down",
    "slowstart",
    "resolve*",
    "init-addr",
    "id",
    "pool-*",
];

/// A `server` with the options of `default-server`.
pub(super) struct ServerLine<'d> {
    pub(super) line: &'d Directive,
    address: &'d str,
    options: Vec<(&'d str, &'d str)>,
}

impl<'d> ServerLine<'d> {
    pub(super) fn option(&self, name: &str) -> Option<&'d str> {
        let (found, value) = self
            .options
            .iter()
            .rfind(|(option, _)| option.trim_start_matches("no-") == name)?;
        (*found == name).then_some(value)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.option(name).is_some()
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.option(name)?.parse().ok()
    }
}

fn is_one_of(patterns: &[&str], word: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| evenkeel_core::route::matches_pattern(pattern.as_bytes(), word.as_bytes(), false))
}

fn read_options(words: &[String]) -> Vec<(&str, &str)> {
    let mut options = Vec::new();
    let mut words = words.iter().map(String::as_str);
    while let Some(name) = words.next() {
        options.push((
            name,
            if is_one_of(&FLAGS, name) {
                ""
            } else {
                words.next().unwrap_or_default()
            },
        ));
    }
    options
}

/// Returns the servers of a section that can get requests.
fn read_servers<'d>(section: &ProxySection<'d>) -> Vec<ServerLine<'d>> {
    let mut defaults = Vec::new();
    let mut servers = Vec::new();
    for line in &section.lines {
        let address_position = match line.name.as_str() {
            "server" => 1,
            "server-template" => 2,
            "default-server" => {
                defaults.extend(read_options(&line.used().args));
                continue;
            }
            _ => continue,
        };

        servers.push(ServerLine {
            line: line.used(),
            address: line.arg(address_position),
            options: [
                defaults.clone(),
                read_options(line.args.get(address_position + 1..).unwrap_or_default()),
            ]
            .concat(),
        });
    }
    servers.retain(|server| !server.has("disabled") && server.number("weight") != Some(0));
    servers
}

/// Returns the name of the pool for a section; `None` if it has no servers.
pub(super) fn pool(
    section: &ProxySection<'_>,
    is_http: bool,
    context: &mut HaproxyContext<'_, '_>,
) -> Result<Option<String>, Closed> {
    let servers = read_servers(section);
    let Some(first) = servers.first() else { return Ok(None) };

    let mut nodes = Vec::new();
    for server in &servers {
        nodes.push(node_keys(server, context)?);
    }

    let mut keys = TomlTable::default();
    if servers.len() > 1 || first.line.name == "server-template" {
        add_balancing_keys(section, &mut keys, &mut nodes, context);
    }
    let backups = nodes.iter().filter(|node| node.has("backup")).count();
    if backups > 1 && section.get("option allbackups").is_none() {
        keys.set("ordered_backups", true);
    }
    add_timing_keys(section, first, is_http, &mut keys);
    if is_http && let Some(line) = section.get("retry-on") {
        if line.has_arg("none") {
            keys.set("retries", 0_u64);
        } else {
            let causes = line.args.iter().flat_map(|word| retry_causes(word)).collect();
            context.report.add(set_retry_causes(&mut keys, line, &causes));
        }
    }
    add_connection_keys(section, &servers, &mut keys, context)?;

    if let Some(health) = health_keys(section, &servers, &mut nodes, context.report) {
        keys.set("health", health);
        keys.set("panic", "closed");
    }
    if first.option("on-marked-down") == Some("shutdown-sessions") {
        keys.set("cut_when_down", true);
    }
    if is_http && section.get("option accept-invalid-http-response").is_some() {
        keys.set("accept_invalid_responses", true);
    }

    // People know several servers by their names.
    if nodes.len() > 1 {
        for (node, server) in nodes.iter_mut().zip(&servers) {
            node.set("id", server.line.arg(0));
        }
    }
    Ok(Some(context.output.pool(section.block, section.name(), nodes, keys)))
}

fn node_keys(server: &ServerLine<'_>, context: &mut HaproxyContext<'_, '_>) -> Result<TomlTable, Closed> {
    let written = server
        .address
        .trim_start_matches("ipv4@")
        .trim_start_matches("ipv6@")
        .trim_start_matches("unix@");
    let written = if written.starts_with('/') {
        format!("unix:{written}")
    } else {
        written.to_owned()
    };
    let address = if written.starts_with('_') {
        None
    } else {
        node_address(&written, None, server.has("ssl"))
    };
    let Some(address) = address else {
        let message = "A node needs a host and a fixed port, without environment variables or SRV records.";
        return Err(context.report.close(server.line, message));
    };

    for (option, _) in server
        .options
        .iter()
        .filter(|(option, _)| !is_one_of(&KNOWN_OPTIONS, option))
    {
        if matches!(*option, "redir" | "crl-file") {
            return Err(context
                .report
                .close(server.line, format!("Nodes have no option like {option}.")));
        }
        context.report.add(Note::unsupported(
            server.line,
            "One of its options is not translated, such as an agent or a source.",
        ));
    }

    if address.starts_with("unix:") {
        context.report.add(Note::of_socket(server.line));
    }

    let mut node = TomlTable::with_key("address", address);
    if let Some(weight) = server.number("weight").filter(|weight| *weight > 1) {
        node.set("weight", weight.min(1_000));
    }
    if let Some(connections) = server.number("maxconn").filter(|connections| *connections > 0) {
        node.set("max_connections", connections.min(1_000_000));
    }
    if server.has("backup") {
        node.set("backup", true);
    }
    Ok(node)
}

fn add_balancing_keys(
    section: &ProxySection<'_>,
    keys: &mut TomlTable,
    nodes: &mut [TomlTable],
    context: &mut HaproxyContext<'_, '_>,
) {
    keys.set("strategy", "round_robin");
    if let Some(balance) = section.get("balance") {
        let (algorithm, argument) = balance
            .arg(0)
            .trim_end_matches(')')
            .split_once('(')
            .unwrap_or((balance.arg(0), balance.arg(1)));
        let hash = match algorithm {
            "uri" => Some("uri".to_owned()),
            "url_param" => Some(format!("query:{argument}")),
            "hdr" => Some(format!("header:{}", argument.to_ascii_lowercase())),
            _ => None,
        };

        match (algorithm, hash) {
            (_, Some(hash)) => keys.extend(TomlTable::with_key("strategy", "consistent_hash").with("hash", hash)),
            ("roundrobin" | "static-rr", _) => {}
            ("leastconn", _) => keys.set("strategy", "least_connections"),
            ("source", _) => keys.set("strategy", "ip_hash"),
            ("random", _) => keys.set("strategy", "p2c"),
            ("first", _) => {
                for node in nodes.iter_mut().skip(1) {
                    node.set("backup", true);
                }
                context.report.add(Note::different(
                    balance,
                    "The next node gets requests only when the ones before it are down.",
                ));
            }
            _ => context.report.add(Note::different(
                balance,
                "The nodes get requests in turn. See strategy of the pool.",
            )),
        }
    }

    if let Some(cookie) = section.get("cookie") {
        let is_own = cookie.has_arg("insert");
        let sticky = if is_own {
            TomlTable::with_key("by", "cookie").with("name", cookie.arg(0))
        } else {
            TomlTable::with_key("by", "cookie")
        };
        keys.set("sticky", sticky);
        let note = Note::different(
            cookie,
            "The peer sets a cookie with its own values, which expires after an idle hour. Nodes see it.",
        );
        context.report.add(
            note.response_header("set-cookie")
                .response_header("cache-control")
                .request_header("cookie"),
        );
    } else if let Some(stick) = section.get("stick") {
        if stick.args == ["on", "src"] {
            keys.set("sticky", TomlTable::with_key("by", "client_ip"));
        } else {
            context.report.add(Note::unsupported(
                stick,
                "Only `stick on src` is translated. See sticky of the pool.",
            ));
        }
    }
}

/// Returns the entries of `retry_on` for a word of `retry-on`. Failed connections need none.
fn retry_causes(word: &str) -> Vec<&str> {
    match word {
        "all-retryable-errors" => vec!["500", "502", "503", "504", "broken", "timeout"],
        "empty-response" | "junk-response" => vec!["broken"],
        "response-timeout" => vec!["timeout"],
        _ if word.parse::<u16>().is_ok() => vec![word],
        _ => Vec::new(),
    }
}

fn add_timing_keys(section: &ProxySection<'_>, first: &ServerLine<'_>, is_http: bool, keys: &mut TomlTable) {
    if let Some(time) = section.time("timeout connect") {
        keys.set("connect_timeout", Value::time(time, CONNECT_TIME_MAX));
    }
    if is_http && let Some(time) = section.time("timeout server") {
        keys.set("response_timeout", Value::time(time, RESPONSE_TIME_MAX));
    }
    if first.has("maxconn")
        && let Some(time) = section.time("timeout queue")
    {
        keys.set("queue_timeout", Value::time(time, CONNECT_TIME_MAX));
    }
    if let Some(time) = first.option("slowstart").and_then(parse_time) {
        keys.set("slow_start", Value::time(time, Duration::from_secs(3_600)));
    }
    if let Some(retries) = section
        .get("retries")
        .and_then(|retries| retries.arg(0).parse::<u64>().ok())
    {
        keys.set("retries", retries.min(10));
    }
}

/// Adds the keys for the way in which the peer connects, which is the same for all nodes of a pool.
fn add_connection_keys(
    section: &ProxySection<'_>,
    servers: &[ServerLine<'_>],
    keys: &mut TomlTable,
    context: &mut HaproxyContext<'_, '_>,
) -> Result<(), Closed> {
    let first = &servers[0];
    for server in servers {
        if ["send-proxy", "send-proxy-v2", "proto"]
            .iter()
            .any(|option| server.option(option) != first.option(option))
        {
            return Err(context
                .report
                .close(server.line, "All nodes of a pool get the same protocol."));
        }
        if ["ca-file", "crt", "verifyhost"]
            .iter()
            .any(|option| server.option(option) != first.option(option))
        {
            let message =
                "All nodes get the TLS settings of the first one. Put the authorities of all into its ca_file.";
            context
                .report
                .add(Note::different(server.line, message).change("status", "*", 502));
        }
    }

    if let Some((option, _)) = first
        .options
        .iter()
        .find(|(option, _)| option.starts_with("send-proxy"))
    {
        keys.set("proxy_protocol", if *option == "send-proxy" { "v1" } else { "v2" });
    }
    match first.option("proto").or(first.option("alpn")) {
        Some("h2") => keys.set("http2", true),
        Some("fcgi") => return Err(context.report.close(first.line, "Nodes must speak HTTP.")),
        _ => {}
    }
    if !first.has("ssl") {
        return Ok(());
    }

    let mut profile = TomlTable::default();
    if let Some(path) = first.option("ca-file").filter(|path| !path.starts_with('@')) {
        profile.set("ca_file", context.file_path("ca-base", path));
    }
    if let Some(path) = first.option("crt") {
        profile.set("certificate_file", context.file_path("crt-base", path));
    }
    let sent_name = first
        .option("sni")
        .and_then(|sni| sni.strip_prefix("str(")?.strip_suffix(')'));
    if let Some(name) = first.option("verifyhost").or(sent_name) {
        profile.set("server_name", name);
    }

    if first.option("verify") == Some("none") || !profile.has("server_name") {
        let message = "The certificates of nodes are always verified, also their names. See ca_file and server_name of a [[tls]].";
        context
            .report
            .add(Note::different(first.line, message).change("status", "*", "50*"));
    }
    if !profile.is_empty() {
        keys.set("tls", context.output.tls_profile(section.name(), profile));
    }
    Ok(())
}
