//! Texts with the variables of nginx, and their translation to templates.

use std::collections::BTreeMap;

use crate::output::literal_template;
use crate::patterns::group_number;

/// Maximum number of parts of a text after its variables are replaced.
const PARTS_MAX: usize = 256;
/// Maximum length of such a text.
const TEXT_BYTES_MAX: usize = 128 * 1024;

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum TextPart {
    Literal(String),
    /// A variable by its name, or a group by its number.
    Variable(String),
}

/// A text with variables. No two literal parts follow each other.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct ScriptText(pub(super) Vec<TextPart>);

impl ScriptText {
    pub(super) fn parse(text: &str) -> Self {
        let mut parsed = Self::default();
        let mut pieces = text.split('$');
        parsed.push_literal(pieces.next().unwrap_or_default());

        for piece in pieces {
            let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
            let (name, rest) = match piece.as_bytes() {
                [b'{', ..] => piece[1..].split_once('}').unwrap_or(("", piece)),
                [b'1'..=b'9', ..] => piece.split_at(1),
                bytes => piece.split_at(bytes.iter().take_while(|byte| is_in_name(byte)).count()),
            };
            // Routes compare the names of cookies and parameters with their case.
            let keeps_case = name.starts_with("cookie_") || name.starts_with("arg_");
            parsed.0.push(TextPart::Variable(if keeps_case {
                name.to_owned()
            } else {
                name.to_ascii_lowercase()
            }));
            parsed.push_literal(rest);
        }
        parsed
    }

    fn push_literal(&mut self, text: &str) {
        match self.0.last_mut() {
            _ if text.is_empty() => {}
            Some(TextPart::Literal(last)) => *last += text,
            _ => self.0.push(TextPart::Literal(text.to_owned())),
        }
    }

    /// Returns the text with the values that `value_of` knows in place of their variables.
    pub(super) fn replace(&self, mut value_of: impl FnMut(&str) -> Option<Self>) -> Self {
        let mut replaced = Self::default();
        for part in &self.0 {
            let value = match part {
                TextPart::Variable(name) => value_of(name),
                TextPart::Literal(_) => None,
            };
            for part in value.map_or_else(|| vec![part.clone()], |value| value.0) {
                match part {
                    TextPart::Literal(text) => replaced.push_literal(&text),
                    TextPart::Variable(_) => replaced.0.push(part),
                }
            }
            if replaced.is_too_long() {
                return self.clone();
            }
        }
        replaced
    }

    fn is_too_long(&self) -> bool {
        let lengths = self
            .0
            .iter()
            .map(|(TextPart::Literal(text) | TextPart::Variable(text))| text.len());
        self.0.len() > PARTS_MAX || lengths.sum::<usize>() > TEXT_BYTES_MAX
    }

    /// Returns the text if it has no variables.
    pub(super) fn as_literal(&self) -> Option<&str> {
        match &self.0[..] {
            [] => Some(""),
            [TextPart::Literal(text)] => Some(text),
            _ => None,
        }
    }

    /// Returns the name of the variable if that is the whole text.
    pub(super) fn as_variable(&self) -> Option<&str> {
        if let [TextPart::Variable(name)] = &self.0[..] {
            Some(name)
        } else {
            None
        }
    }

    /// Returns the text before the first variable.
    pub(super) fn beginning(&self) -> &str {
        if let Some(TextPart::Literal(text)) = self.0.first() {
            text
        } else {
            ""
        }
    }

    /// Returns the text without the first bytes of its [`beginning`](Self::beginning).
    pub(super) fn without_beginning(&self, bytes: usize) -> Self {
        let mut rest = Self::default();
        rest.push_literal(&self.beginning()[bytes..]);
        rest.0
            .extend(self.0.iter().skip(usize::from(!self.beginning().is_empty())).cloned());
        rest
    }

    /// Removes an ending, which is written as in nginx. Returns false if the text does not have it.
    pub(super) fn strip_ending(&mut self, ending: &str) -> bool {
        let ending = Self::parse(ending).0;
        let Some(start) = self.0.strip_suffix(&ending[..]) else {
            return false;
        };
        self.0 = start.to_vec();
        true
    }

    /// Returns the template for a route, or the name of a variable that routes lack. `regex` has the groups.
    pub(super) fn to_template(&self, regex: Option<&str>) -> Result<String, String> {
        let mut template = String::new();
        let mut parts = self.0.iter().peekable();
        while let Some(part) = parts.next() {
            let name = match part {
                TextPart::Literal(text) => {
                    template += &literal_template(text);
                    continue;
                }
                TextPart::Variable(name) => name,
            };

            let is_args =
                |next: &&TextPart| matches!(next, TextPart::Variable(next) if next == "args" || next == "query_string");
            if name == "is_args" && parts.next_if(is_args).is_some() {
                template += "{query}";
            } else if let Some(group) = regex.and_then(|regex| group_number(regex, name)) {
                template += &format!("{{{group}}}");
            } else {
                template += &placeholder(name).ok_or_else(|| format!("${name}"))?;
            }
        }
        Ok(template)
    }
}

fn placeholder(variable: &str) -> Option<String> {
    let word = match variable {
        "host" => "host",
        "http_host" => "authority",
        "scheme" => "scheme",
        "request_uri" => "target",
        "uri" | "document_uri" => "path",
        "remote_addr" | "proxy_protocol_addr" => "client",
        "server_port" => "port",
        "request_id" => "request_id",
        "ssl_client_escaped_cert" => "client_certificate_pem",
        // Evenkeel accepts no early data, and its cache writes a header of its own.
        "ssl_early_data" | "upstream_cache_status" => return Some(String::new()),
        _ => return Some(format!("{{header:{}}}", header_name(variable)?)),
    };
    Some(format!("{{{word}}}"))
}

/// Returns `x-tier` for the variable `http_x_tier`.
pub(super) fn header_name(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("http_").filter(|name| !name.is_empty())?;
    Some(name.replace('_', "-"))
}

/// The variables that `set` has given a value that is the same for all requests of a block.
#[derive(Clone, Debug, Default)]
pub(super) struct SetVariables(BTreeMap<String, ScriptText>);

impl SetVariables {
    pub(super) fn set(&mut self, variable: &str, value: &str) {
        let value = self.resolve(value);
        self.0
            .insert(variable.trim_start_matches('$').to_ascii_lowercase(), value);
    }

    /// Notes that the value depends on the request.
    pub(super) fn forget(&mut self, variable: &str) {
        let name = variable.trim_start_matches('$').to_ascii_lowercase();
        let unknown = TextPart::Variable(format!("{name}, which an if sets"));
        self.0.insert(name, ScriptText(vec![unknown]));
    }

    /// Parses a text, and replaces these variables in it.
    pub(super) fn resolve(&self, text: &str) -> ScriptText {
        ScriptText::parse(text).replace(|name| self.0.get(name).cloned())
    }
}
