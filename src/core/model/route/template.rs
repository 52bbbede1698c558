//! Texts with placeholders for parts of a request.

use std::fmt;
use std::str::FromStr;

use crate::model::FieldName;
use crate::model::bounds::TEMPLATE_BYTES_MAX;
use crate::settings::{SectionReader, Text, parse_text, shorten};

/// A placeholder in a [`Template`], which is replaced by a part of the request.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum TemplateVariable {
    /// The client address.
    Client,
    /// The host of the request, without the port.
    Host,
    /// The host of the request, with the port if the request has one.
    Authority,
    /// The path, as sent by the client.
    Path,
    /// Path and query, as sent by the client.
    Target,
    /// The scheme, `http` or `https`.
    Scheme,
    /// The name of the listener.
    Listener,
    /// The name of the route.
    Route,
    /// The query with its question mark; empty if there is none.
    Query,
    /// The whole URL, percent-encoded for use in a query.
    Url,
    /// The port to which the client has connected.
    Port,
    /// 32 random hexadecimal digits, which are the same in a request and its response.
    RequestId,
    /// The verified certificate of the client, as DER in Base64.
    ClientCertificate,
    /// The same as PEM, percent-encoded.
    ClientCertificatePem,
}

impl TemplateVariable {
    /// All placeholders with their names.
    pub const ALL: [(&'static str, Self); 14] = [
        ("client", Self::Client),
        ("host", Self::Host),
        ("authority", Self::Authority),
        ("path", Self::Path),
        ("target", Self::Target),
        ("scheme", Self::Scheme),
        ("listener", Self::Listener),
        ("route", Self::Route),
        ("query", Self::Query),
        ("url", Self::Url),
        ("port", Self::Port),
        ("request_id", Self::RequestId),
        ("client_certificate", Self::ClientCertificate),
        ("client_certificate_pem", Self::ClientCertificatePem),
    ];
}

/// A part of a [`Template`].
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum TemplateSegment {
    /// A literal text, before, between or after placeholders.
    Text(Box<str>),
    /// A placeholder.
    Variable(TemplateVariable),
    /// The first value of this header of the request: `{header:origin}`.
    Header(FieldName),
    /// The part of the path that a group of a regular expression matches: `{1}` to `{9}`.
    Capture(u8),
}

/// A text with placeholders, such as `https://{host}{target}`. `{{` and `}}` are literal braces.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Template(Box<[TemplateSegment]>);

/// The reason why a text is not a valid template.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TemplateError {
    /// The text is longer than [`TEMPLATE_BYTES_MAX`].
    #[error("it is longer than {TEMPLATE_BYTES_MAX} bytes")]
    TooLong,
    /// The text has a control character, which no header can contain.
    #[error("it contains a control character")]
    Invisible,
    /// The text has an unknown placeholder.
    #[error("unknown placeholder {{{word}}}; use one of {}", placeholder_list())]
    Unknown {
        /// Name of the placeholder.
        word: String,
    },
    /// The text has an unmatched brace.
    #[error("unmatched brace; write {{{{ or }}}} for a literal brace")]
    Brace,
}

fn placeholder_list() -> String {
    TemplateVariable::ALL.map(|(word, _)| format!("{{{word}}}")).join(", ")
}

impl Template {
    /// Setting type for a text with placeholders.
    pub(super) const SETTING: Text<Self> = Text::new(
        "a string with placeholders such as {host}, {target} and {client}, which docs/reference/routing.md lists",
        parse_text,
        |template| format!("{:?}", template.to_string()),
    );

    /// Warns if the template in the setting `key` has a variable of nginx or HAProxy, which is sent as it is.
    pub(super) fn warn_of_foreign_variable(&self, s: &mut SectionReader<'_>, key: &str) {
        const BEGINNINGS: &str = "${ %[ /$1 $arg $cookie_ $document_uri $host $http_ $is_args $proxy_ $query_string \
            $realip_ $remote_ $request_ $scheme $server_ $ssl_ $uri";
        let text = self.to_string();
        if let Some(at) = BEGINNINGS.split(' ').filter_map(|beginning| text.find(beginning)).min() {
            let cure = "write {host} for $host, {target} for $request_uri, {scheme} for $scheme, {client} for \
                $remote_addr";
            s.warn(
                key,
                format!(
                    "variables are not replaced, so {} is sent as it is; {cure}",
                    shorten(&text[at..])
                ),
            );
        }
    }

    /// Reports what the template in the setting `key` cannot have as the URL of a redirect.
    pub(super) fn check_as_url(&self, s: &mut SectionReader<'_>, key: &str) {
        let is_allowed_in_url = |piece: &TemplateSegment| match piece {
            TemplateSegment::Text(text) => text
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"\"<>\\".contains(&byte)),
            _ => true,
        };

        if self.0.is_empty() {
            s.error(
                key,
                "it is empty",
                &format!("write {key} = \"https://{{host}}{{target}}\""),
            );
        } else if !self.0.iter().all(is_allowed_in_url) {
            let hint = "write it percent-encoded: %20 for a space";
            s.error(key, "it contains a character that is not allowed in a URL", hint);
        } else if self.0.iter().any(|piece| matches!(piece, TemplateSegment::Header(_))) {
            s.error(
                key,
                "with a header in it, others could choose the URL",
                "use {host} and {scheme}",
            );
        } else if !self.has_captures_only_after_host() {
            let hint = "write the groups after the host, as in \"https://example.com/{1}\" or \"/new/{1}\"";
            s.error(key, "with a group at this place, others could choose the host", hint);
        }
        self.warn_of_foreign_variable(s, key);
    }

    /// Returns true if no capture of a URL can become a part of its scheme or its host.
    pub fn has_captures_only_after_host(&self) -> bool {
        let mut before = String::new();
        for piece in &self.0 {
            match piece {
                TemplateSegment::Text(text) => before += text,
                TemplateSegment::Variable(_) | TemplateSegment::Header(_) => before += "x",
                TemplateSegment::Capture(_) => {
                    let is_relative = before.is_empty() || (before.starts_with('/') && !before.starts_with("//"));
                    let host = before.split_once("://").map_or("", |(_, rest)| rest);
                    return is_relative || host.starts_with(|first| first != '/');
                }
            }
        }
        true
    }

    /// Reports captures in the setting `key`, which cannot have any.
    pub(super) fn reject_captures(&self, s: &mut SectionReader<'_>, key: &str) {
        if let Some(group) = self.last_group() {
            let why = format!("only `redirect` and `rewrite` can have {{{group}}}");
            s.error(key, why, "use {path}, or write {{ and }} for literal braces");
        }
    }

    /// Returns the highest number of a capture; `None` if there is no capture.
    pub fn last_group(&self) -> Option<u8> {
        let groups = self.0.iter().filter_map(|piece| match piece {
            TemplateSegment::Capture(group) => Some(*group),
            _ => None,
        });
        groups.max()
    }

    /// Returns the literal texts and placeholders of the template, in order.
    pub fn pieces(&self) -> &[TemplateSegment] {
        &self.0
    }

    /// Returns whether the template contains the host of the request.
    pub fn names_host(&self) -> bool {
        self.0.iter().any(|piece| {
            matches!(
                piece,
                TemplateSegment::Variable(TemplateVariable::Host | TemplateVariable::Authority | TemplateVariable::Url)
            )
        })
    }
}

impl FromStr for Template {
    type Err = TemplateError;

    fn from_str(text: &str) -> Result<Self, TemplateError> {
        if text.len() > TEMPLATE_BYTES_MAX {
            return Err(TemplateError::TooLong);
        }
        if text.chars().any(char::is_control) {
            return Err(TemplateError::Invisible);
        }

        let mut pieces = Vec::new();
        let mut plain = String::new();
        let mut rest = text;
        while let Some(index) = rest.find(['{', '}']) {
            plain.push_str(&rest[..index]);
            let brace = &rest[index..=index];
            let after_brace = &rest[index + 1..];

            // A doubled brace stands for the brace itself.
            if let Some(after_pair) = after_brace.strip_prefix(brace) {
                plain.push_str(brace);
                rest = after_pair;
                continue;
            }
            if brace == "}" {
                return Err(TemplateError::Brace);
            }

            let (word, after_variable) = after_brace.split_once('}').ok_or(TemplateError::Brace)?;
            let placeholder = parse_placeholder(word)?;
            if !plain.is_empty() {
                pieces.push(TemplateSegment::Text(std::mem::take(&mut plain).into()));
            }
            pieces.push(placeholder);
            rest = after_variable;
        }

        plain.push_str(rest);
        if !plain.is_empty() {
            pieces.push(TemplateSegment::Text(plain.into()));
        }
        Ok(Self(pieces.into()))
    }
}

/// Returns the placeholder that a word in braces names.
fn parse_placeholder(word: &str) -> Result<TemplateSegment, TemplateError> {
    if let [digit @ b'1'..=b'9'] = word.as_bytes() {
        return Ok(TemplateSegment::Capture(digit - b'0'));
    }
    if let Some(name) = word.strip_prefix("header:").and_then(|name| name.parse().ok()) {
        return Ok(TemplateSegment::Header(name));
    }

    match TemplateVariable::ALL.iter().find(|(name, _)| *name == word) {
        Some((_, variable)) => Ok(TemplateSegment::Variable(*variable)),
        None => Err(TemplateError::Unknown { word: word.to_owned() }),
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for piece in &self.0 {
            match piece {
                TemplateSegment::Text(text) => f.write_str(&text.replace('{', "{{").replace('}', "}}"))?,
                TemplateSegment::Header(name) => write!(f, "{{header:{name}}}")?,
                TemplateSegment::Capture(group) => write!(f, "{{{group}}}")?,
                TemplateSegment::Variable(variable) => {
                    let word = TemplateVariable::ALL
                        .iter()
                        .find(|(_, other)| other == variable)
                        .map_or("", |(word, _)| word);
                    write!(f, "{{{word}}}")?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_have_variables_and_escaped_braces() {
        let template: Template = "https://{host}{target}".parse().unwrap();
        assert_eq!(
            template.pieces(),
            [
                TemplateSegment::Text("https://".into()),
                TemplateSegment::Variable(TemplateVariable::Host),
                TemplateSegment::Variable(TemplateVariable::Target)
            ]
        );
        for text in [
            "",
            "plain",
            "{client}",
            "a {{literal}} {scheme} b",
            "/{2}{header:origin}",
        ] {
            assert_eq!(text.parse::<Template>().unwrap().to_string(), text);
        }
        assert_eq!(
            "{{a}}".parse::<Template>().unwrap().pieces(),
            [TemplateSegment::Text("{a}".into())]
        );
    }

    #[test]
    fn invalid_templates_are_rejected() {
        assert_eq!(
            "{hosts}".parse::<Template>(),
            Err(TemplateError::Unknown { word: "hosts".into() })
        );
        for text in ["{", "}", "{host", "host}", "a}b{c}"] {
            assert_eq!(text.parse::<Template>(), Err(TemplateError::Brace), "{text}");
        }
        assert_eq!("a\r\nb".parse::<Template>(), Err(TemplateError::Invisible));
    }
}
