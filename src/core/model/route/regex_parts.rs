//! Looks inside a regular expression for paths: at its literal texts, and for paths that it matches.

use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

/// Stands for any text in an example of a path.
pub const ANY_PAGE: &str = "any-page";
/// Maximum number of examples for one expression.
const EXAMPLES_MAX: usize = 16;

/// The syntax tree of an expression.
#[derive(Debug)]
pub struct RegexParts(Hir);

impl RegexParts {
    /// Parses a valid expression.
    pub(super) fn parse(text: &str) -> Self {
        let mut parser = ParserBuilder::new()
            .unicode(false)
            .utf8(false)
            .dot_matches_new_line(true)
            .build();
        Self(parser.parse(text).unwrap_or_else(|_| Hir::fail()))
    }

    /// Returns the literal texts: `/v` and `/Users` for `^/v[0-9]/Users`.
    pub fn literals(&self) -> Vec<&[u8]> {
        let mut literals = Vec::new();
        let mut waiting = vec![&self.0];
        while let Some(part) = waiting.pop() {
            match part.kind() {
                HirKind::Literal(literal) => literals.push(&*literal.0),
                other => waiting.extend(other.subs()),
            }
        }
        literals
    }

    /// Returns some paths that the expression probably matches, with the given texts in these groups. For
    /// `^/v[0-9]/(.*)` and `users` in group 1, that is `/v0/users`.
    pub fn examples(&self, groups: &[(u8, Vec<u8>)]) -> Vec<Vec<u8>> {
        let is_anchored = self.0.properties().look_set_prefix().contains(Look::Start);

        let mut paths = Vec::new();
        for text in find_texts(&self.0, groups) {
            if !is_anchored {
                paths.push([&b"/"[..], ANY_PAGE.as_bytes(), &text[..]].concat());
            }
            if text.starts_with(b"/") {
                paths.push(text);
            }
        }
        paths
    }
}

fn find_texts(part: &Hir, groups: &[(u8, Vec<u8>)]) -> Vec<Vec<u8>> {
    let mut texts = match part.kind() {
        HirKind::Empty | HirKind::Look(_) => vec![Vec::new()],
        HirKind::Literal(literal) => vec![literal.0.to_vec()],
        HirKind::Class(class) => Vec::from_iter(pick_byte(class).map(|byte| vec![byte])),
        HirKind::Capture(capture) => match groups.iter().find(|(group, _)| u32::from(*group) == capture.index) {
            Some((_, text)) => vec![text.clone()],
            None => find_texts(&capture.sub, groups),
        },
        HirKind::Repetition(repetition) => {
            let takes_any_page = repetition.max.is_none()
                && repetition.min <= 1
                && matches!(repetition.sub.kind(), HirKind::Class(class) if ANY_PAGE.bytes().all(|byte| has_byte(class, byte)));

            let mut texts = if takes_any_page {
                vec![ANY_PAGE.into()]
            } else {
                let count = repetition.min.max(1) as usize;
                let once = find_texts(&repetition.sub, groups);
                once.iter().map(|text| text.repeat(count)).collect()
            };
            if repetition.min == 0 {
                texts.push(Vec::new());
            }
            texts
        }
        HirKind::Alternation(parts) => parts.iter().flat_map(|part| find_texts(part, groups)).collect(),
        HirKind::Concat(parts) => parts.iter().fold(vec![Vec::new()], |starts, part| {
            let ends = find_texts(part, groups);
            let joined = starts
                .iter()
                .flat_map(|start| ends.iter().map(move |end| [&start[..], &end[..]].concat()));
            joined.take(EXAMPLES_MAX).collect()
        }),
    };
    texts.truncate(EXAMPLES_MAX);
    texts
}

/// Returns a byte of the class, if possible a small letter.
fn pick_byte(class: &Class) -> Option<u8> {
    let mut bytes = (b'a'..=b'z').chain(b'0'..=b'9').chain(b'!'..=u8::MAX);
    bytes.find(|&byte| has_byte(class, byte))
}

fn has_byte(class: &Class, byte: u8) -> bool {
    match class {
        Class::Bytes(class) => class.iter().any(|range| (range.start()..=range.end()).contains(&byte)),
        Class::Unicode(class) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&char::from(byte))),
    }
}
