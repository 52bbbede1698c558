//! The servers in `stream`, which become TCP listeners. One that cannot be translated gets no listener.

use std::time::Duration;

use super::NginxContext;
use super::client_address::ListenerTrust;
use super::listeners::{self, SharedListener};
use super::scope::BlockScope;
use super::upstream::UpstreamPool;
use crate::findings::{Closed, RequestGroup};
use crate::output::{IDLE_TIME_MAX, Rule, TomlTable, Value, When};
use crate::source::Directive;

/// The default of `proxy_timeout`.
const IDLE_TIME: Duration = Duration::from_secs(10 * 60);

pub(super) fn translate_servers(context: &mut NginxContext<'_, '_>) {
    let blocks: Vec<&Directive> = context.scope.block.children_named("server").collect();
    let mut served = Vec::new();
    for listener in listeners::collect(&blocks, context) {
        context.report.requests = RequestGroup::of_port(listener.address.port());
        let block = blocks[listener.default_server()];
        let scope = BlockScope::enter(Some(&context.scope), block, context.report);

        if let [_, second, ..] = listener.servers()[..] {
            context.report.close(
                blocks[second],
                "A TCP port has one server. Write routes by server name instead.",
            );
        } else if let Ok((keys, rules)) = translate_server(&listener, &scope, context) {
            let when = When::one_of("listener", [listener.name.clone()]);
            context
                .output
                .add_routes(&listener.name, rules, &when, false, context.report);
            context.output.add_listener(&listener.name, listener.address, keys);
            served.push(block);
        }
    }

    // Each of the others has a finding, and no listener.
    for block in blocks {
        if !served.iter().any(|server| std::ptr::eq(*server, block)) {
            block.dismiss();
        }
    }
}

/// Returns the keys of a listener, and its rules.
fn translate_server(
    listener: &SharedListener<'_>,
    scope: &BlockScope<'_>,
    context: &mut NginxContext<'_, '_>,
) -> Result<(TomlTable, Vec<Rule>), Closed> {
    scope.closed.map_or(Ok(()), Err)?;
    let Some(pass) = scope.own("proxy_pass") else {
        return Err(context.report.close(scope.block, "A TCP listener needs a proxy_pass."));
    };
    if let Some(limit) = scope.get("limit_conn") {
        return Err(context
            .report
            .close(limit, "Write a route with connection_limit for this listener."));
    }

    let mut rules = Vec::new();
    let list = scope.all(&["allow", "deny"]);
    let trust = ListenerTrust::new(listener, &[scope], context);
    if let Some(entry) = list.iter().find(|entry| entry.arg(0) != "all")
        && let Some(message) = trust.find_mismatch(scope)
    {
        return Err(context.report.close(entry, message));
    }

    let denied = super::access::clients_with(&list, "deny", context.report)?;
    if !denied.is_never()
        && let Some(first) = list.first()
    {
        rules.push(Rule::refusal(first, 403).only(&denied));
    }

    let mut keys = TomlTable::with_key("protocol", "tcp");
    match pass.arg(0).strip_prefix('$') {
        None => keys.set("pool", pool(pass, pass.arg(0), scope, context)?),
        Some(variable) => rules.extend(server_name_rules(pass, variable, &mut keys, scope, context)?),
    }
    keys.set(
        "idle_timeout",
        Value::time(scope.time("proxy_timeout").unwrap_or(IDLE_TIME), IDLE_TIME_MAX),
    );

    trust.write_keys(&mut keys);
    if listeners::has_tls(listener, &[scope]) {
        listeners::check_client_certificates(scope, &[scope], context)?;
        keys.set("tls", listeners::tls_keys(&[scope], scope, context));
    } else {
        scope.dismiss(&listeners::HANDSHAKE_GUARDS);
    }
    Ok((keys, rules))
}

fn pool(
    pass: &Directive,
    authority: &str,
    scope: &BlockScope<'_>,
    context: &mut NginxContext<'_, '_>,
) -> Result<String, Closed> {
    let has_tls = scope.value("proxy_ssl") == Some("on");
    let mut pool = UpstreamPool::new(pass, authority, has_tls, scope, context)?;
    if scope.value("proxy_protocol") == Some("on") {
        pool.keys.set("proxy_protocol", "v1");
    }
    Ok(context.output.pool(pass, authority, pool.nodes, pool.keys))
}

/// Returns the rules for a `map` of `$ssl_preread_server_name`. Its default becomes the pool of the listener.
fn server_name_rules(
    pass: &Directive,
    variable: &str,
    keys: &mut TomlTable,
    scope: &BlockScope<'_>,
    context: &mut NginxContext<'_, '_>,
) -> Result<Vec<Rule>, Closed> {
    let map = context
        .maps
        .get(variable)
        .copied()
        .filter(|map| map.arg(0) == "$ssl_preread_server_name");
    let map = match map {
        Some(map) if scope.value("ssl_preread") == Some("on") => map,
        _ => {
            let message = "The node may only depend on a map of $ssl_preread_server_name.";
            return Err(context.report.close(pass, message));
        }
    };

    // Exact names win, and then the longest wildcard.
    let mut entries: Vec<&Directive> = map
        .used()
        .children
        .iter()
        .filter(|entry| entry.used().name != "hostnames")
        .collect();
    entries.sort_by_key(|entry| (entry.name.contains('*'), std::cmp::Reverse(entry.name.len())));

    let mut rules = Vec::new();
    for entry in entries {
        let pool = pool(entry, entry.arg(0), scope, context)?;
        if entry.name == "default" {
            keys.set("pool", pool);
            continue;
        }

        let when = When::hosts("server_name", std::slice::from_ref(&entry.name));
        let when = when.ok_or_else(|| {
            context
                .report
                .close(entry, "Routes cannot have this name. Write it with *.")
        })?;
        rules.push(Rule::new(entry, TomlTable::with_key("pool", pool)).only(&when));
    }
    Ok(rules)
}
