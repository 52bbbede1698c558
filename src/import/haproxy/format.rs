//! Texts in HAProxy's log format, and their translation to templates.

use crate::output::literal_template;

/// Returns the template for a text such as `https://%[hdr(host)]`; `None` if routes lack one of its values.
pub(super) fn to_template(text: &str) -> Option<String> {
    if text.contains("${") {
        return None;
    }

    let mut template = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('%') {
        template += &literal_template(before);

        let (name, after) = match after.strip_prefix('[') {
            Some(sample) => sample.split_once(']')?,
            None if after.starts_with('%') => after.split_at(1),
            None => after.split_at(after.bytes().take_while(u8::is_ascii_alphabetic).count()),
        };
        template += &placeholder(name)?;
        rest = after;
    }
    Some(template + &literal_template(rest))
}

fn placeholder(sample: &str) -> Option<String> {
    let lower = sample.to_ascii_lowercase();
    let word = match lower.trim_start_matches("req.") {
        "%" => return Some("%".to_owned()),
        "src" | "ci" => "client",
        "dst_port" | "fp" => "port",
        "hdr(host)" => "authority",
        "hdr(host),field(1,:)" | "hdr(host),host_only" => "host",
        "path" => "path",
        "pathq" | "url" | "capture.req.uri" => "target",
        "unique-id" | "id" | "uuid" | "uuid()" => "request_id",
        "ssl_fc,iif(https,http)" => "scheme",
        "ssl_c_der,base64" => "client_certificate",
        other => {
            let name = other.strip_prefix("hdr(")?.strip_suffix(')')?;
            let is_claim = name.starts_with("x-forwarded-") || name == "x-real-ip";
            return (!is_claim).then(|| format!("{{header:{name}}}"));
        }
    };
    Some(format!("{{{word}}}"))
}
