//! The health check of a pool.

use std::time::Duration;

use super::backend::ServerLine;
use super::section::{ProxySection, parse_time};
use crate::findings::{ImportReport, Note};
use crate::output::{CONNECT_TIME_MAX, TomlTable, Value};
use crate::source::Directive;

/// The default of `inter`.
const INTERVAL: Duration = Duration::from_secs(2);
const KINDS: [&str; 6] = [
    "httpchk",
    "tcp-check",
    "mysql-check",
    "pgsql-check",
    "redis-check",
    "ssl-hello-chk",
];
const OTHER_EXPECTATION: &str =
    "The check does not test this, so nodes may count as healthy that are not. See health of the pool.";

/// Returns `health` for these servers, and gives their nodes a `check_port`. Returns `None` if none has `check`.
pub(super) fn health_keys(
    section: &ProxySection<'_>,
    servers: &[ServerLine<'_>],
    nodes: &mut [TomlTable],
    report: &mut ImportReport,
) -> Option<TomlTable> {
    let checked = servers.iter().find(|server| server.has("check"))?;
    let is_kind = |line: &&Directive| {
        KINDS.contains(&line.name.trim_start_matches("option ")) && section.get(&line.name).is_some()
    };
    let option = section.family("option").into_iter().rfind(is_kind);

    let mut health = match option.map(|option| (option, option.name.trim_start_matches("option "))) {
        Some((option, "httpchk")) => http_keys(option, section, report),
        Some((_, "tcp-check")) => dialog_keys(section, report),
        Some((_, "redis-check")) => TomlTable::with_key("type", "tcp")
            .with("send", "PING\r\n")
            .with("expect", "+PONG"),
        Some((option, "mysql-check")) => {
            let user = option
                .arg_after("user")
                .map(|user| TomlTable::with_key("type", "mysql").with("user", user));
            user.unwrap_or_else(|| TomlTable::with_key("type", "tcp"))
        }
        Some((option, _)) => {
            report.add(Note::different(
                option,
                "Nodes are checked with a TCP connection. See the other types of health.",
            ));
            TomlTable::with_key("type", "tcp")
        }
        None => TomlTable::with_key("type", "tcp"),
    };

    let port_of = |server: &ServerLine<'_>| server.number("port").filter(|port| (1..=65_535).contains(port));
    if servers.iter().all(|server| port_of(server) == port_of(checked)) {
        health
            .0
            .extend(port_of(checked).map(|port| ("port".to_owned(), port.into())));
    } else {
        for (node, server) in nodes.iter_mut().zip(servers) {
            node.0
                .extend(port_of(server).map(|port| ("check_port".to_owned(), port.into())));
        }
    }
    // With a port of its own, a check has TLS only if that is written.
    let has_tls = checked.has("check-ssl") || (checked.has("ssl") && !checked.has("port"));
    if has_tls != checked.has("ssl") && health.text("type") == Some("http") {
        health.set("tls", has_tls);
    }

    let interval = checked.option("inter").and_then(parse_time).unwrap_or(INTERVAL);
    health.set(
        "interval",
        Value::time(interval.max(Duration::from_millis(100)), Duration::from_secs(3_600)),
    );
    if let Some(time) = section.time("timeout check") {
        health.set("timeout", Value::time(time.min(interval), CONNECT_TIME_MAX));
    }
    for key in ["rise", "fall"] {
        health.0.extend(
            checked
                .number(key)
                .map(|count| (key.to_owned(), count.clamp(1, 255).into())),
        );
    }
    Some(health)
}

fn http_keys(option: &Directive, section: &ProxySection<'_>, report: &mut ImportReport) -> TomlTable {
    let send = section.get("http-check send");
    let (method, path) = match &option.args[..] {
        [] => (None, None),
        [path] => (None, Some(path.as_str())),
        [method, path, ..] => (Some(method.as_str()), Some(path.as_str())),
    };
    let method = send.and_then(|send| send.arg_after("meth")).or(method);
    let path = send
        .and_then(|send| send.arg_after("uri"))
        .or(path)
        .filter(|path| path.starts_with('/'));

    let mut health = TomlTable::with_key("type", "http").with("path", path.unwrap_or("/"));
    if method != Some("GET") {
        report.add(Note::different(option, "The check uses the method GET."));
    }

    let version = option.arg(2).to_ascii_lowercase();
    let host = version
        .split_once("host:")
        .and_then(|(_, rest)| rest.lines().next())
        .map(str::trim);
    let mut headers = TomlTable::default();
    health.0.extend(
        host.filter(|host| !host.is_empty())
            .map(|host| ("host".to_owned(), host.into())),
    );
    for words in send
        .iter()
        .flat_map(|send| send.args.windows(3))
        .filter(|words| words[0] == "hdr")
    {
        if words[1].eq_ignore_ascii_case("host") {
            health.set("host", words[2].as_str());
        } else if words[1].eq_ignore_ascii_case("x-forwarded-proto") {
            health.set("forwarded_proto", words[2].as_str());
        } else {
            headers.set(&words[1], words[2].as_str());
        }
    }
    if !headers.is_empty() {
        health.set("request_headers", headers);
    }

    for line in section.family("http-check") {
        match (line.used().name.as_str(), line.arg(0), line.arg(1)) {
            ("http-check expect", "status", statuses) if !statuses.contains(',') => {
                health.set(
                    "statuses",
                    statuses
                        .parse::<u64>()
                        .map_or_else(|_| Value::from(statuses), Value::from),
                );
            }
            ("http-check expect", "string", text) if !health.has("contains") => health.set("contains", text),
            ("http-check send" | "http-check connect", ..)
                if section.all(&line.name).len() == 1 && !line.has_arg("port") => {}
            _ => report.add(Note::unsupported(line, OTHER_EXPECTATION)),
        }
    }
    health
}

/// Returns the keys for `tcp-check`. It sends all texts at once, and expects the response that says the most.
fn dialog_keys(section: &ProxySection<'_>, report: &mut ImportReport) -> TomlTable {
    let mut sent = String::new();
    let mut expected: Vec<&Directive> = Vec::new();
    for line in section.family("tcp-check") {
        match line.used().name.as_str() {
            "tcp-check send" => sent += line.arg(0),
            "tcp-check expect" if line.arg(0) == "string" => expected.push(line),
            "tcp-check comment" => {}
            "tcp-check connect" if line.args.is_empty() => {}
            _ => report.add(Note::unsupported(line, OTHER_EXPECTATION)),
        }
    }

    let mut health = TomlTable::with_key("type", "tcp");
    if !sent.is_empty() {
        health.set("send", sent);
    }
    if let Some(longest) = expected.iter().max_by_key(|line| line.arg(1).len()) {
        health.set("expect", longest.arg(1));
        if expected.len() > 1 {
            report.add(Note::different(
                longest,
                "The check sends all texts at once, and expects only this response.",
            ));
        }
    }
    health
}
