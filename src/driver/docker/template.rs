//! Templates for the texts of a container. Variables in braces are replaced by values of the effect for which it is
//! created.

use std::fmt;
use std::str::FromStr;

use evenkeel_core::model::{Host, ServerAddress};

use super::super::effect::{Effect, EffectServer};

/// Maximum size of a template in bytes. An environment variable may have a certificate.
const TEMPLATE_BYTES_MAX: usize = 32 * 1024;
/// Prefix of a variable for a label of the server.
const LABEL: &str = "server.labels.";

/// A variable in a template for containers.
#[derive(Clone, Debug, Eq, PartialEq)]
enum ContainerVariable {
    /// Address of the server, as in the settings.
    ServerAddress,
    /// Host of the server; an IPv6 address has no brackets.
    ServerHost,
    /// Port of the server on which the node will run.
    ServerPort,
    /// Id of the server on which the node will run.
    ServerId,
    /// Value of a label of the server.
    ServerLabel(Box<str>),
    /// Id of the node that will run in the container.
    Node,
    /// Pool of the node that will run in the container.
    Pool,
    /// Region of the node that will run in the container.
    Region,
    /// Id of the plan for which the container is created.
    PlanId,
}

/// All variables except labels.
const WORDS: [(&str, ContainerVariable); 8] = [
    ("server.address", ContainerVariable::ServerAddress),
    ("server.host", ContainerVariable::ServerHost),
    ("server.port", ContainerVariable::ServerPort),
    ("server.id", ContainerVariable::ServerId),
    ("node", ContainerVariable::Node),
    ("pool", ContainerVariable::Pool),
    ("region", ContainerVariable::Region),
    ("intent", ContainerVariable::PlanId),
];

#[derive(Clone, Debug, Eq, PartialEq)]
enum ContainerTemplatePart {
    Text(Box<str>),
    Word(ContainerVariable),
}

/// A text with variables, such as `wg://{server.host}:{server.port}`. `{{` and `}}` stand for single braces.
#[derive(Clone, Eq, PartialEq)]
pub struct ContainerTemplate(Box<[ContainerTemplatePart]>);

/// The reason why a text is not a template. It has the position and not the text, which may be secret.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ContainerTemplateError {
    /// The text is longer than 32 KiB.
    #[error("it is longer than {TEMPLATE_BYTES_MAX} bytes")]
    TooLong,
    /// The text has a zero byte, which neither environment variables nor arguments can have.
    #[error("it contains a zero byte")]
    Zero,
    /// The variable is unknown.
    #[error("unknown variable at character {at}; the variables are {}", list_variables())]
    Unknown {
        /// Position of the brace in characters, counted from 1.
        at: usize,
    },
    /// A brace has no counterpart.
    #[error("the brace at character {at} has no counterpart; write {{{{ or }}}} for a literal brace")]
    Brace {
        /// Position of the brace in characters, counted from 1.
        at: usize,
    },
}

fn list_variables() -> String {
    let plain = WORDS.iter().map(|(word, _)| format!("{{{word}}}"));
    plain.chain([format!("{{{LABEL}NAME}}")]).collect::<Vec<_>>().join(", ")
}

impl ContainerTemplate {
    /// Replaces the variables with the values of this effect. Returns an error if the effect has no value for one of
    /// them.
    pub(super) fn fill(&self, effect: &Effect) -> Result<String, String> {
        let mut filled = String::new();
        for piece in &self.0 {
            match piece {
                ContainerTemplatePart::Text(text) => filled.push_str(text),
                ContainerTemplatePart::Word(word) => filled.push_str(&word.resolve_value(effect)?),
            }
        }
        Ok(filled)
    }

    /// Returns whether the text contains the region of the node.
    pub(super) fn uses_region(&self) -> bool {
        self.0.contains(&ContainerTemplatePart::Word(ContainerVariable::Region))
    }
}

impl ContainerVariable {
    fn resolve_value(&self, effect: &Effect) -> Result<String, String> {
        let server = || {
            effect
                .to
                .as_ref()
                .ok_or_else(|| format!("{self} has no value: plan {} has no server", effect.plan_id))
        };
        let address = |server: &EffectServer| {
            let read = server.address.parse::<ServerAddress>();
            read.map_err(|error| {
                format!(
                    "{self} has no value: the address of server {} is invalid: {error}",
                    server.id
                )
            })
        };

        Ok(match self {
            Self::ServerAddress => server()?.address.clone(),
            Self::ServerHost => match address(server()?)?.host {
                Host::Ip(ip) => ip.to_string(),
                Host::Name(name) => name.to_string(),
            },
            Self::ServerPort => {
                let server = server()?;
                let port = address(server)?
                    .port
                    .ok_or_else(|| format!("{self} has no value: the address of server {} has no port", server.id))?;
                port.to_string()
            }
            Self::ServerId => server()?.id.to_string(),
            Self::ServerLabel(label) => {
                let server = server()?;
                let text = server.labels.get(&**label);
                text.ok_or_else(|| format!("{self} has no value: server {} has no such label", server.id))?
                    .to_string()
            }
            Self::Node => effect.node.id.to_string(),
            Self::Pool => effect.node.pool.to_string(),
            Self::Region => effect.node.region.to_string(),
            Self::PlanId => effect.plan_id.to_string(),
        })
    }
}

impl fmt::Display for ContainerVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ServerLabel(label) => write!(f, "{{{LABEL}{label}}}"),
            plain => {
                let word = WORDS
                    .iter()
                    .find(|(_, candidate)| candidate == plain)
                    .map_or("", |(word, _)| word);
                write!(f, "{{{word}}}")
            }
        }
    }
}

impl FromStr for ContainerVariable {
    type Err = ();

    fn from_str(word: &str) -> Result<Self, ()> {
        if let Some(label) = word.strip_prefix(LABEL).filter(|label| !label.is_empty()) {
            return Ok(Self::ServerLabel(label.into()));
        }
        WORDS
            .into_iter()
            .find(|(candidate, _)| *candidate == word)
            .map(|(_, word)| word)
            .ok_or(())
    }
}

impl FromStr for ContainerTemplate {
    type Err = ContainerTemplateError;

    /// Splits `text` into plain text and placeholders, which are words in braces.
    fn from_str(text: &str) -> Result<Self, ContainerTemplateError> {
        if text.len() > TEMPLATE_BYTES_MAX {
            return Err(ContainerTemplateError::TooLong);
        }
        if text.contains('\0') {
            return Err(ContainerTemplateError::Zero);
        }

        let mut pieces = Vec::new();
        let mut plain = String::new();
        let mut rest = text;
        while let Some(brace_index) = rest.find(['{', '}']) {
            let (before_brace, from_brace) = rest.split_at(brace_index);
            let (brace, after_brace) = from_brace.split_at(1);
            plain.push_str(before_brace);

            // A doubled brace stands for a single one.
            if let Some(after_pair) = after_brace.strip_prefix(brace) {
                plain.push_str(brace);
                rest = after_pair;
                continue;
            }

            // Errors give the position of the brace in the whole text, in characters and counted from 1.
            let parsed_bytes = text.len() - after_brace.len();
            let at = text[..parsed_bytes].chars().count();
            if brace == "}" {
                return Err(ContainerTemplateError::Brace { at });
            }
            let (word, after_placeholder) = after_brace
                .split_once('}')
                .ok_or(ContainerTemplateError::Brace { at })?;
            let word = word.parse().map_err(|()| ContainerTemplateError::Unknown { at })?;

            if !plain.is_empty() {
                pieces.push(ContainerTemplatePart::Text(std::mem::take(&mut plain).into()));
            }
            pieces.push(ContainerTemplatePart::Word(word));
            rest = after_placeholder;
        }

        plain.push_str(rest);
        if !plain.is_empty() {
            pieces.push(ContainerTemplatePart::Text(plain.into()));
        }
        Ok(Self(pieces.into()))
    }
}

/// Leaves out the text, which may be secret.
impl fmt::Debug for ContainerTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Template({} pieces)", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{effect, server};
    use super::*;
    use crate::effect::DriverAction;

    fn filled(text: &str, effect: &Effect) -> Result<String, String> {
        text.parse::<ContainerTemplate>()
            .unwrap_or_else(|error| panic!("{text}: {error}"))
            .fill(effect)
    }

    #[test]
    fn placeholders_are_replaced_with_values_of_the_effect() {
        let mut effect = effect(DriverAction::Switch, 42);
        effect.to = Some(server("vpn-3", "[fd00::7]:51820", &[("public key", "abc=")]));
        for (text, expected) in [
            ("", ""),
            ("plain", "plain"),
            ("{server.id} {server.address}", "vpn-3 [fd00::7]:51820"),
            ("{server.host}|{server.port}", "fd00::7|51820"),
            ("{server.labels.public key}", "abc="),
            ("{node}/{pool}/{region}/{intent}", "us-1/exits/us/i42"),
            (r#"{{"node":"{node}"}}"#, r#"{"node":"us-1"}"#),
            ("line\n{node}", "line\nus-1"),
        ] {
            assert_eq!(filled(text, &effect).as_deref(), Ok(expected), "{text}");
        }
        effect.to = Some(server("vpn-4", "VPN-4.example", &[]));
        assert_eq!(filled("{server.host}", &effect).as_deref(), Ok("vpn-4.example"));
    }

    #[test]
    fn missing_values_are_errors() {
        let mut effect = effect(DriverAction::Switch, 42);
        effect.to = None;
        assert_eq!(
            filled("a {server.host}", &effect).unwrap_err(),
            "{server.host} has no value: plan i42 has no server"
        );
        assert_eq!(
            filled("{node}", &effect).as_deref(),
            Ok("us-1"),
            "this template needs no server"
        );
        effect.to = Some(server("vpn-3", "10.0.0.3", &[]));
        let no_port = filled("{server.port}", &effect).unwrap_err();
        assert!(
            no_port.contains("{server.port}") && no_port.contains("vpn-3 has no port"),
            "{no_port}"
        );
        let no_label = filled("{server.labels.config}", &effect).unwrap_err();
        assert!(
            no_label.contains("{server.labels.config}") && no_label.contains("no such label"),
            "{no_label}"
        );
        effect.to = Some(server("vpn-3", "a b", &[]));
        assert!(
            filled("{server.host}", &effect)
                .unwrap_err()
                .contains("the address of server vpn-3")
        );
    }

    #[test]
    fn syntax_errors_name_the_position_and_not_the_text() {
        assert_eq!(
            "{nodes}".parse::<ContainerTemplate>(),
            Err(ContainerTemplateError::Unknown { at: 1 })
        );
        assert_eq!(
            "ä {server.labels.}".parse::<ContainerTemplate>(),
            Err(ContainerTemplateError::Unknown { at: 3 })
        );
        for (text, at) in [
            ("{", 1),
            ("}", 1),
            ("{node", 1),
            ("node}", 5),
            ("a}b{c}", 2),
            ("{node}}", 7),
        ] {
            assert_eq!(
                text.parse::<ContainerTemplate>(),
                Err(ContainerTemplateError::Brace { at }),
                "{text}"
            );
        }
        assert_eq!("a\0b".parse::<ContainerTemplate>(), Err(ContainerTemplateError::Zero));
        assert_eq!(
            "x".repeat(TEMPLATE_BYTES_MAX + 1).parse::<ContainerTemplate>(),
            Err(ContainerTemplateError::TooLong)
        );
        let error = "hun{ter}2".parse::<ContainerTemplate>().unwrap_err().to_string();
        assert!(!error.contains("ter}"), "{error}");
        let shown = format!("{:?}", "secret {node}".parse::<ContainerTemplate>().unwrap());
        assert!(!shown.contains("secret"), "{shown}");
    }
}
