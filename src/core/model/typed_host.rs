//! Hosts of sites as people type or paste them.

use hickory_resolver::proto::rr::Name;

use super::route::HostPattern;
use crate::settings::{ValueError, parse_text};

/// Parses the host of a site. Takes the forms that have one meaning, such as `https://Shop.Example.com/` and
/// `bücher.example`. The error for another form says what to write.
pub fn parse_typed_host(text: &str) -> Result<HostPattern, ValueError> {
    let text = text.trim();
    if text.contains([',', ' ']) {
        let hint = "write several hosts as a list: [\"example.com\", \"www.example.com\"]";
        return Err(ValueError::new("it contains a comma or a space").with_hint(hint));
    }

    let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (name, port) = match authority.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => (name, Some(port)),
        _ => (authority, None),
    };
    let host = parse_name(name)?;

    // In other proxies, this scheme switches HTTPS off. In a pasted URL, it means nothing.
    if !scheme.eq_ignore_ascii_case("https") {
        let hint = format!("write \"{host}\"; for a site without HTTPS, add https = false");
        return Err(ValueError::new("it has a scheme").with_hint(hint));
    }
    if let Some(port) = port {
        let hint = format!(
            "write \"{host}\"; a site is served at the port of each [[listener]], and https_port = {port} redirects \
             clients to that port"
        );
        return Err(ValueError::new("it has a port").with_hint(hint));
    }
    if !path.is_empty() {
        let hint = format!("write \"{host}\", and add a [[site.path]] for the path");
        return Err(ValueError::new("it has a path").with_hint(hint));
    }

    Ok(host)
}

fn parse_name(name: &str) -> Result<HostPattern, ValueError> {
    if name.is_empty() {
        return Err(ValueError::new("it names no host").with_hint("write a host name, or \"*\" for all other hosts"));
    }
    if name == "*" {
        return HostPattern::parse_or_any(name);
    }
    if name.strip_prefix("*.").unwrap_or(name).contains('*') {
        let hint = "write it like \"*.example.com\", or use a [[route]] for other patterns";
        return Err(ValueError::new("a wildcard has only one *, before the first dot").with_hint(hint));
    }
    if let Some(domain) = name.strip_prefix('.') {
        let domain: HostPattern = parse_text(domain)?;
        return Err(ValueError::new("it begins with a dot").with_hint(format!("write [\"{domain}\", \"*.{domain}\"]")));
    }
    if name.is_ascii() {
        return parse_text(name);
    }

    // Clients send an international name in its ASCII form.
    match Name::from_utf8(name) {
        Ok(encoded) => parse_text(&encoded.to_ascii()),
        Err(_) => Err(ValueError::new("it is not a valid international domain name")
            .with_hint("write its ASCII form, such as \"xn--bcher-kva.example\"")),
    }
}
