//! Reads the sections and lines of HAProxy.

use std::path::Path;
use std::sync::Arc;

use super::environment::HaproxyEnvironment;
use crate::TranslationError;
use crate::findings::{ImportReport, Note};
use crate::source::{Directive, SourceLine};

const SECTIONS: [&str; 17] = [
    "global",
    "defaults",
    "frontend",
    "backend",
    "listen",
    "userlist",
    "resolvers",
    "peers",
    "mailers",
    "cache",
    "program",
    "http-errors",
    "ring",
    "log-forward",
    "fcgi-app",
    "crt-store",
    "traces",
];
/// The keywords whose next word is a part of their name.
const FAMILIES: [&str; 10] = [
    "option",
    "timeout",
    "stats",
    "http-request",
    "http-response",
    "http-after-response",
    "http-check",
    "tcp-request",
    "tcp-response",
    "tcp-check",
];
/// The only argument of an option that `no` switches off.
pub(super) const SWITCHED_OFF: &str = "(no)";

/// Returns true if the first line that is no comment begins a section.
pub(crate) fn begins_with_section(text: &str) -> bool {
    let mut lines = text
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim());
    let first = lines.find(|line| !line.is_empty()).unwrap_or_default();
    !first.contains([';', '{']) && SECTIONS.contains(&first.split_whitespace().next().unwrap_or_default())
}

/// Returns the sections, with their lines as children.
pub(super) fn parse(path: &Path, text: &str, report: &mut ImportReport) -> Result<Vec<Directive>, TranslationError> {
    let file: Arc<str> = path.display().to_string().into();
    let mut sections: Vec<Directive> = Vec::new();
    let mut environment = HaproxyEnvironment::default();

    for (line, line_text) in (1..).zip(text.lines()) {
        let place = SourceLine {
            file: Arc::clone(&file),
            line,
        };
        let words =
            split_words(line_text, &mut environment).map_err(|message| TranslationError::syntax(&place, message))?;
        let has_assumed = std::mem::take(&mut environment.has_assumed);
        let Some(first) = words.first() else { continue };

        if first.starts_with('.') {
            return Err(TranslationError::syntax(
                &place,
                "conditional blocks are not read; keep only the lines that apply",
            ));
        } else if SECTIONS.contains(&first.as_str()) {
            if words.len() == 1 && matches!(first.as_str(), "frontend" | "backend" | "listen") {
                return Err(TranslationError::syntax(&place, "the section has no name"));
            }
            sections.push(Directive::new(words, place));
        } else if let Some(section) = sections.last_mut() {
            let directive = Directive::new(join_name(words), place);
            if section.name == "global" {
                environment.apply(&directive);
            }
            if has_assumed {
                let message = "An environment variable is taken to have its default. If HAProxy runs with another \
                               value, write it with setenv, and import again.";
                report.add(Note::different(&directive, message));
            }
            section.children.push(directive);
        }
    }
    Ok(sections)
}

/// Makes one word of a name such as `timeout server`.
fn join_name(mut words: Vec<String>) -> Vec<String> {
    if let [no, option, name, ..] = &words[..]
        && no == "no"
    {
        return vec![format!("{option} {name}"), SWITCHED_OFF.to_owned()];
    }

    if words.len() > 1 && FAMILIES.contains(&words[0].as_str()) {
        let second = words.remove(1);
        words[0] = format!("{} {}", words[0], second.split('(').next().unwrap_or_default());
    }
    words
}

/// Splits a line, and replaces its environment variables.
fn split_words(line: &str, environment: &mut HaproxyEnvironment) -> Result<Vec<String>, &'static str> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;

    let mut characters = line.chars().peekable();
    while let Some(character) = characters.next() {
        match (character, quote) {
            ('\0' | char::REPLACEMENT_CHARACTER, _) => return Err("the text is not valid UTF-8"),
            (' ' | '\t' | '\r', None) => words.extend(word.take()),
            ('#', None) => break,
            ('"' | '\'', None) => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (_, Some(open)) if character == open => quote = None,
            ('\\', None | Some('"')) => {
                let escaped = match characters.next_if(|next| " #\\'\"$nrt".contains(*next)) {
                    Some('n') => '\n',
                    Some('r') => '\r',
                    Some('t') => '\t',
                    Some('$') if quote.is_none() => {
                        word.get_or_insert_default().push('\\');
                        '$'
                    }
                    other => other.unwrap_or('\\'),
                };
                word.get_or_insert_default().push(escaped);
            }
            ('$', Some('"')) if characters.next_if_eq(&'{').is_some() => {
                let name: String = characters.by_ref().take_while(|inner| *inner != '}').collect();
                word.get_or_insert_default().push_str(&environment.expand(&name));
            }
            ('$', Some('"'))
                if characters
                    .peek()
                    .is_some_and(|next| next.is_ascii_alphabetic() || *next == '_') =>
            {
                let name: String =
                    std::iter::from_fn(|| characters.next_if(|next| next.is_ascii_alphanumeric() || *next == '_'))
                        .collect();
                word.get_or_insert_default().push_str(&environment.expand(&name));
            }
            _ => word.get_or_insert_default().push(character),
        }
    }

    words.extend(word);
    if quote.is_some() {
        Err("a quotation mark is not closed")
    } else {
        Ok(words)
    }
}
