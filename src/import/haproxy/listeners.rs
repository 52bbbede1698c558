//! The listeners for the `bind` lines of a frontend.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::HaproxyContext;
use super::section::ProxySection;
use crate::findings::{Closed, Note};
use crate::output::{
    IDLE_TIME_MAX, RESPONSE_TIME_MAX, TomlTable, Value, joined_address, parse_listen_address, set_default_certificate,
};
use crate::source::Directive;

/// The options of `bind` that restrict who can connect, and that listeners lack.
const RESTRICTIONS: [&str; 6] = [
    "interface",
    "namespace",
    "crl-file",
    "crt-list",
    "ca-verify-file",
    "accept-netscaler-cip",
];
/// The files beside certificates that are none themselves.
const OTHER_EXTENSIONS: [&str; 4] = ["key", "issuer", "ocsp", "sctl"];

/// Returns the addresses of a frontend, each with its line.
pub(super) fn addresses<'d>(
    section: &ProxySection<'d>,
    context: &mut HaproxyContext<'_, 'd>,
) -> Vec<(SocketAddr, &'d Directive)> {
    let mut addresses: Vec<(SocketAddr, &Directive)> = Vec::new();
    let mut in_conflict: Vec<SocketAddr> = Vec::new();
    for bind in section.all("bind") {
        for text in bind.arg(0).split(',') {
            if text.starts_with("quic") {
                context
                    .report
                    .add(Note::different(bind, "There is no HTTP/3, so clients use HTTP/2."));
                continue;
            }

            let text = if text.starts_with("ipv6@:") {
                text.replace("ipv6@", "[::]")
            } else {
                text.replace("ipv4@", "").replace("ipv6@", "")
            };
            let Some(address) = parse_listen_address(&text) else {
                let message = "A listener needs an IP address and one TCP port. This one is left out.";
                context.report.add(Note::unsupported(bind, message));
                continue;
            };
            match addresses
                .iter_mut()
                .find_map(|(known, first)| Some((joined_address(*known, address)?, known, *first)))
            {
                Some((_, known, first)) if admission_options(first) != admission_options(bind) => {
                    let message = "One listener takes IPv4 and IPv6 of a port, and another bind has other options for \
                                   it. Both are left out. Write the same options in both.";
                    context.report.close(bind, message);
                    in_conflict.push(*known);
                }
                Some((joined, known, _)) => *known = joined,
                None => addresses.push((address, bind)),
            }
        }
    }

    addresses.retain(|(address, _)| {
        !in_conflict
            .iter()
            .any(|other| joined_address(*other, *address).is_some())
    });
    addresses
}

/// Returns the options of a `bind` that decide who can connect.
fn admission_options(bind: &Directive) -> Vec<Option<&str>> {
    let flags = ["ssl", "accept-proxy"].map(|flag| bind.has_arg(flag).then_some(flag));
    let with_values = ["verify", "ca-file"].into_iter().chain(RESTRICTIONS);
    flags
        .into_iter()
        .chain(with_values.map(|option| bind.arg_after(option)))
        .collect()
}

/// Returns the keys of the listener for a `bind`.
pub(super) fn listener_keys(
    bind: &Directive,
    section: &ProxySection<'_>,
    is_http: bool,
    context: &mut HaproxyContext<'_, '_>,
) -> Result<TomlTable, Closed> {
    if RESTRICTIONS.iter().any(|option| bind.has_arg(option)) {
        return Err(context.report.close(
            bind,
            "Listeners have no interface, namespace, crt-list, revocation list or NetScaler header.",
        ));
    }

    let mut keys = if is_http {
        TomlTable::with_key("buffer_responses", true)
    } else {
        TomlTable::with_key("protocol", "tcp")
    };
    if let Some(connections) = section.get("maxconn").and_then(|line| line.arg(0).parse::<u64>().ok()) {
        keys.set("max_connections", connections.clamp(1, 1_000_000));
    }
    add_timeouts(section, is_http, &mut keys);

    if bind.has_arg("accept-proxy") {
        keys.set("proxy_protocol", true);
        keys.set("proxy_protocol_required", true);
    }
    if is_http && let Some(log) = section.get("log") {
        keys.set("access_log", TomlTable::with_key("format", "combined"));
        let message = "Requests are logged to the journal, in the combined format. See access_log of the listener.";
        context.report.add(Note::different(log, message));
    }
    if bind.has_arg("ssl") {
        keys.set("tls", tls_keys(bind, context)?);
    }
    Ok(keys)
}

fn add_timeouts(section: &ProxySection<'_>, is_http: bool, keys: &mut TomlTable) {
    let client = section.time("timeout client");
    let tunnel = section.time("timeout tunnel").or(client);
    let times = if is_http {
        vec![
            (
                "head_timeout",
                section.time("timeout http-request"),
                Duration::from_secs(3_600),
            ),
            (
                "keep_alive_timeout",
                section.time("timeout http-keep-alive"),
                RESPONSE_TIME_MAX,
            ),
            // The default is long enough for most backends, which the client's timeout is not meant to limit.
            (
                "stream_idle_timeout",
                client.filter(|time| *time > Duration::from_secs(5 * 60)),
                RESPONSE_TIME_MAX,
            ),
            (
                "tunnel_idle_timeout",
                tunnel.filter(|time| *time > Duration::from_secs(3_600)),
                IDLE_TIME_MAX,
            ),
        ]
    } else {
        vec![("idle_timeout", tunnel, IDLE_TIME_MAX)]
    };

    for (key, time, max) in times {
        keys.0.extend(time.map(|time| (key.to_owned(), Value::time(time, max))));
    }
}

fn tls_keys(bind: &Directive, context: &mut HaproxyContext<'_, '_>) -> Result<TomlTable, Closed> {
    let mut certificates = Vec::new();
    for words in bind.args.windows(2).filter(|words| words[0] == "crt") {
        let path = context.file_path("crt-base", &words[1]);
        let in_folder = context.files.expand(&Path::new(&path).join("*")).unwrap_or_default();
        if in_folder.is_empty() && path.ends_with('/') {
            let message = "The folder has no certificates that can be read. List them in tls of the listener.";
            context.report.add(Note::different(bind, message));
            continue;
        }

        for file in if in_folder.is_empty() {
            vec![path.into()]
        } else {
            in_folder
        } {
            if file
                .extension()
                .is_some_and(|extension| OTHER_EXTENSIONS.iter().any(|other| extension == *other))
            {
                continue;
            }
            let key_file = format!("{}.key", file.display());
            let keys = TomlTable::with_key("certificate_file", file.display().to_string());
            certificates.push(if context.files.exists(Path::new(&key_file)) {
                keys.with("key_file", key_file)
            } else {
                keys
            });
        }
    }

    let mut tls = TomlTable::default();
    if !certificates.is_empty() {
        tls.set("certificates", certificates.clone());
    }

    let defaults = context.global("ssl-default-bind-options");
    let lines = || [Some(bind), defaults].into_iter().flatten();
    if !lines().any(|line| line.has_arg("strict-sni")) {
        set_default_certificate(&mut tls, certificates.first(), context.files, context.report);
    }
    if lines().any(|line| line.arg_after("ssl-min-ver") == Some("TLSv1.3") || line.has_arg("force-tlsv13")) {
        tls.set("min_version", "1.3");
    }

    if let Some(mode) = bind.arg_after("verify").filter(|mode| *mode != "none") {
        let authority = bind
            .arg_after("ca-file")
            .ok_or_else(|| context.report.close(bind, "verify needs a ca-file."))?;
        let keys = TomlTable::with_key("ca_file", context.file_path("ca-base", authority))
            .with("required", mode != "optional");
        tls.set("client_certificates", keys);
        context.report.add(Note::of_client_certificates(bind));
    }
    Ok(tls)
}
