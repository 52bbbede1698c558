//! Translates the regular expressions of PCRE: to those of routes, or to patterns with `*`.

use evenkeel_core::model::bounds::ROUTE_VALUES_MAX;
use evenkeel_core::model::{PathRegex, TextPattern};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, ClassBytes, Hir, HirKind, Look};

/// These mark the beginning and the end of the text while an expression is expanded.
const START: char = '\u{2}';
const END: char = '\u{3}';

pub(crate) use regex_syntax::escape;

/// Returns the expression for `path_regex`; `None` if there is none that matches the same paths.
pub(crate) fn to_path_regex(pcre: &str, ignores_case: bool) -> Option<String> {
    let regex = convert_syntax(&replace_last_look_ahead(pcre)?)?;
    let regex = if ignores_case { format!("(?i){regex}") } else { regex };
    (!regex.is_empty() && regex.parse::<PathRegex>().is_ok()).then_some(regex)
}

/// Escapes the characters that only the crate `regex` gives a meaning. Returns `None` for a possessive repetition.
fn convert_syntax(pcre: &str) -> Option<String> {
    let mut regex = String::new();
    let mut characters = pcre.chars().peekable();
    let mut class_length: Option<usize> = None;

    while let Some(character) = characters.next() {
        let next = characters.peek().copied();
        match (character, class_length) {
            ('\\', _) => match characters.next()? {
                plain @ ('<' | '>' | '/') => regex.push(plain),
                escaped => regex.extend(['\\', escaped]),
            },
            ('[', None) => {
                regex.push('[');
                regex.extend(characters.next_if_eq(&'^'));
                class_length = Some(0);
                continue;
            }
            ('[', Some(_)) if next == Some(':') => {
                regex.push('[');
                regex.extend(characters.by_ref().take_while(|&inner| inner != ']').chain([']']));
            }
            (']', Some(1..)) => {
                regex.push(']');
                class_length = None;
            }
            ('[' | ']' | '&' | '~', Some(_)) => regex.extend(['\\', character]),
            ('-', Some(_)) if next == Some('-') => return None,
            ('*' | '+' | '?' | '}', None) if next == Some('+') => return None,
            _ => regex.push(character),
        }
        class_length = class_length.map(|length| length + 1);
    }
    Some(regex)
}

/// Replaces `(?!word|other)` at the end of an expression by the texts that do not begin with these words.
fn replace_last_look_ahead(pcre: &str) -> Option<String> {
    let Some((before, rest)) = pcre.split_once("(?!") else {
        return Some(pcre.to_owned());
    };
    let without_rest = [").*$", ").*", ").+$", ").+", ")"]
        .iter()
        .find_map(|end| rest.strip_suffix(end));

    let words = expand(&parse(without_rest?)?, false)?;
    let is_plain = |word: &String| !word.is_empty() && word.is_ascii() && !word.contains(['*', START, END]);
    if !words.iter().all(is_plain) || words.iter().any(|word| word.len() > 64) {
        return None;
    }
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let alternatives = without_beginnings(&words);

    let needs_character = rest.trim_end_matches('$').ends_with(".+");
    Some(format!(
        "{before}{}",
        if needs_character {
            alternatives.replacen("$|", "", 1)
        } else {
            alternatives
        }
    ))
}

/// Returns an expression for the texts that begin with none of these words, which are not empty.
fn without_beginnings(words: &[&str]) -> String {
    let mut firsts: Vec<&str> = words.iter().map(|word| &word[..1]).collect();
    firsts.sort_unstable();
    firsts.dedup();

    let mut alternatives = format!("(?:$|[^{}]", escape(&firsts.concat()));
    for first in firsts {
        let rests: Vec<&str> = words.iter().filter_map(|word| word.strip_prefix(first)).collect();
        if !rests.contains(&"") {
            alternatives += &format!("|{}{}", escape(first), without_beginnings(&rests));
        }
    }
    alternatives + ")"
}

fn parse(pcre: &str) -> Option<Hir> {
    let mut parser = ParserBuilder::new()
        .unicode(false)
        .utf8(false)
        .dot_matches_new_line(true)
        .build();
    parser.parse(&convert_syntax(pcre)?).ok()
}

/// Returns the number of a group: `1` for "1", or the position of the group with this name.
pub(crate) fn group_number(regex: &str, name: &str) -> Option<u32> {
    let hir = parse(regex)?;
    let number: Option<u32> = name.parse().ok();

    let mut pending = vec![&hir];
    while let Some(hir) = pending.pop() {
        if let HirKind::Capture(group) = hir.kind()
            && (Some(group.index) == number || group.name.as_deref() == Some(name))
        {
            return Some(group.index).filter(|index| *index <= 9);
        }
        pending.extend(hir.kind().subs());
    }
    None
}

/// Returns false if an expression matches no path with this beginning. With `is_whole`, the beginning is the path.
pub(crate) fn may_match_beginning(regex: &str, beginning: &str, is_whole: bool) -> bool {
    if is_whole {
        return regex
            .parse::<PathRegex>()
            .is_ok_and(|regex| regex.is_match(beginning.as_bytes()));
    }

    let Some(hir) = parse(regex) else { return true };
    match hir.kind().subs() {
        [start, first, ..]
            if matches!(hir.kind(), HirKind::Concat(_)) && *start.kind() == HirKind::Look(Look::Start) =>
        {
            let HirKind::Literal(literal) = first.kind() else {
                return true;
            };
            literal
                .0
                .iter()
                .zip(beginning.as_bytes())
                .all(|(one, other)| one == other)
        }
        _ => true,
    }
}

/// Returns patterns with `*` that together match the same texts as an expression; `None` if there are none. For hosts,
/// a single `.` counts as a dot and `.+` as `*`.
pub(crate) fn to_patterns(pcre: &str, is_for_hosts: bool) -> Option<Vec<String>> {
    let mut patterns = Vec::new();
    for text in expand(&parse(pcre)?, is_for_hosts)? {
        let text = text
            .strip_prefix(START)
            .map_or_else(|| format!("*{text}"), str::to_owned);
        let mut text = text.strip_suffix(END).map_or_else(|| format!("{text}*"), str::to_owned);
        while text.contains("**") {
            text = text.replace("**", "*");
        }

        // This also rejects a marker in the middle.
        text.parse::<TextPattern>().ok()?;
        patterns.push(text);
    }
    Some(patterns)
}

/// Returns all texts that an expression matches, with `*` for `.*`; `None` if they are too many.
fn expand(hir: &Hir, is_for_hosts: bool) -> Option<Vec<String>> {
    let is_any_byte = |hir: &Hir| matches!(hir.kind(), HirKind::Class(class) if class_bytes(class).len() == 256);

    let texts = match hir.kind() {
        HirKind::Empty => vec![String::new()],
        HirKind::Literal(literal) if !literal.0.contains(&b'*') => vec![String::from_utf8(literal.0.to_vec()).ok()?],
        HirKind::Look(Look::Start) => vec![START.to_string()],
        HirKind::Look(Look::End) => vec![END.to_string()],
        HirKind::Class(_) if is_for_hosts && is_any_byte(hir) => vec![".".to_owned()],
        HirKind::Class(class) => {
            let to_text = |byte: u8| (byte.is_ascii() && byte != b'*').then(|| char::from(byte).to_string());
            class_bytes(class).into_iter().map(to_text).collect::<Option<_>>()?
        }
        HirKind::Capture(group) => expand(&group.sub, is_for_hosts)?,
        HirKind::Repetition(repeated) => match (repeated.min, repeated.max) {
            (0, Some(1)) => [vec![String::new()], expand(&repeated.sub, is_for_hosts)?].concat(),
            (0, None) if is_any_byte(&repeated.sub) => vec!["*".to_owned()],
            (1, None) if is_for_hosts && is_any_byte(&repeated.sub) => vec!["*".to_owned()],
            _ => return None,
        },
        HirKind::Alternation(alternatives) => {
            let expanded = alternatives.iter().map(|hir| expand(hir, is_for_hosts));
            expanded.collect::<Option<Vec<_>>>()?.concat()
        }
        HirKind::Concat(parts) => expand_sequence(parts, is_for_hosts)?,
        HirKind::Literal(_) | HirKind::Look(_) => return None,
    };
    (!texts.is_empty() && texts.len() <= ROUTE_VALUES_MAX).then_some(texts)
}

fn expand_sequence(parts: &[Hir], is_for_hosts: bool) -> Option<Vec<String>> {
    let mut texts = vec![String::new()];
    for part in parts {
        let endings = expand(part, is_for_hosts)?;
        if texts.len() * endings.len() > ROUTE_VALUES_MAX {
            return None;
        }

        let with_endings = |text: &String| {
            endings
                .iter()
                .map(|ending| format!("{text}{ending}"))
                .collect::<Vec<_>>()
        };
        texts = texts.iter().flat_map(with_endings).collect();
    }
    Some(texts)
}

fn class_bytes(class: &Class) -> Vec<u8> {
    let bytes = match class {
        Class::Bytes(bytes) => Some(bytes.clone()),
        Class::Unicode(characters) => characters.to_byte_class(),
    };
    let ranges = bytes.iter().flat_map(ClassBytes::ranges);
    ranges.flat_map(|range| range.start()..=range.end()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_ahead_at_the_end_becomes_an_expression_for_the_same_paths() {
        let regex: PathRegex = to_path_regex(r"/\.(?!well-known|wasm).*", false)
            .unwrap()
            .parse()
            .unwrap();
        for (path, matches) in [
            ("/.env", true),
            ("/.", true),
            ("/.well", true),
            ("/.well-known/.git", true),
            ("/.well-known/a", false),
            ("/a/.wasm", false),
            ("/a.env", false),
        ] {
            assert_eq!(regex.is_match(path.as_bytes()), matches, "{path}");
        }
    }

    #[test]
    fn syntax_with_another_meaning_is_escaped_or_rejected() {
        assert_eq!(
            to_path_regex(r"^\/[a&&[][[:digit:]]\<", true).unwrap(),
            r"(?i)^/[a\&\&\[][[:digit:]]<"
        );
        for pcre in ["a++b", r"(a)\1", "^/(?!a)b", "(?<=a)b", "("] {
            assert_eq!(to_path_regex(pcre, false), None, "{pcre}");
        }
    }

    #[test]
    fn simple_expressions_become_patterns() {
        assert_eq!(to_patterns("^(GET|HEAD)$", false).unwrap(), ["GET", "HEAD"]);
        assert_eq!(to_patterns("bot|^curl/.*x", false).unwrap(), ["*bot*", "curl/*x*"]);
        assert_eq!(
            to_patterns(r"^(www\.)?a.test$", true).unwrap(),
            ["a.test", "www.a.test"]
        );
        assert_eq!(to_patterns("a.b", false), None);
        assert_eq!(group_number("^/(a)(?<rest>.*)", "rest"), Some(2));
    }
}
