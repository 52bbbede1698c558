//! Splits a TOML text into headers, keys, comments and blank lines, which together are the whole text.

use std::ops::Range;

use toml::de::DeTable;
use toml_parser::Source;
use toml_parser::lexer::{Token, TokenKind};

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum StatementKind {
    Blank,
    Comment,
    /// `name = value`
    Key,
    /// `[name]`
    TableHeader,
    /// `[[name]]`
    ListHeader,
}

/// One line with its line break, or all lines of a key whose value has several.
pub(super) struct Statement<'t> {
    pub(super) kind: StatementKind,
    /// The byte offset in the whole text.
    pub(super) start: usize,
    pub(super) text: &'t str,
    /// The parts of the name of a key or header, without quotes.
    pub(super) path: Vec<String>,
    /// The place of the value in `text`. Only spaces, a comment and the line break follow it. A header has an empty
    /// value after its brackets.
    pub(super) value: Range<usize>,
}

impl<'t> Statement<'t> {
    fn new(source: Source<'t>, range: Range<usize>, tokens: &[Token]) -> Self {
        let start = range.start;
        let text = &source.input()[range];
        let kind = match text.trim_start().as_bytes() {
            [] => StatementKind::Blank,
            [b'#', ..] => StatementKind::Comment,
            [b'[', b'[', ..] => StatementKind::ListHeader,
            [b'[', ..] => StatementKind::TableHeader,
            _ => StatementKind::Key,
        };

        let mut path = Vec::new();
        let mut rest = tokens.iter();
        for token in rest.by_ref().take_while(|token| token.kind() != TokenKind::Equals) {
            let is_name = token.kind() == TokenKind::Atom || token.kind().encoding().is_some();
            if is_name && let Some(raw) = source.get(token) {
                let mut name = String::new();
                raw.decode_key(&mut name, &mut ());
                path.push(name);
            }
        }

        let value_end = tokens.last().map_or(0, |token| token.span().end() - start);
        let value_start = rest.next().map_or(value_end, |token| token.span().start() - start);
        Self {
            kind,
            start,
            text,
            path,
            value: value_start..value_end,
        }
    }

    pub(super) fn end(&self) -> usize {
        self.start + self.text.len()
    }

    pub(super) fn value_text(&self) -> &'t str {
        &self.text[self.value.clone()]
    }

    pub(super) fn indent(&self) -> &'t str {
        &self.text[..self.text.len() - self.text.trim_start().len()]
    }

    pub(super) fn is_header(&self) -> bool {
        matches!(self.kind, StatementKind::TableHeader | StatementKind::ListHeader)
    }

    pub(super) fn is_comment(&self) -> bool {
        self.kind == StatementKind::Comment
    }

    pub(super) fn is_blank(&self) -> bool {
        self.kind == StatementKind::Blank
    }

    /// Returns the header or key in a comment such as `# [api]` or `# token = "..."`.
    pub(super) fn commented_out(&self) -> Option<Self> {
        let content = self.comment_content()?;
        let name = match content.strip_prefix('[') {
            Some(header) => header.split('#').next()?.trim_end().strip_suffix(']')?,
            None => content.split_once('=')?.0,
        };

        let has_several_words = name
            .split('.')
            .any(|part| part.trim_matches(['[', ']', ' ']).contains(' '));
        if has_several_words {
            return None;
        }
        split_statements(content).pop()
    }

    /// Returns true for a comment that has no header, no key, and no part of a value with several lines.
    fn is_prose(&self) -> bool {
        let Some(content) = self.comment_content() else {
            return false;
        };

        let code = content.split(" #").next().unwrap_or_default().trim_end();
        let is_element =
            code.starts_with(['"', '\'', '[', ']', '{', '}']) && code.ends_with(['"', '\'', ',', ']', '}']);
        let has_value = ["\"\"\"", "'''", " = ", "= \"", "= '", "=\"", "='"]
            .iter()
            .any(|mark| content.contains(mark));
        !is_element && !has_value && self.commented_out().is_none()
    }

    fn comment_content(&self) -> Option<&'t str> {
        let content = self.text.trim().strip_prefix('#')?;
        Some(content.trim_start_matches(['#', ' ', '\t']))
    }
}

/// Splits any text. If it is not valid TOML, the kinds and names of the statements are guesses.
pub(super) fn split_statements(text: &str) -> Vec<Statement<'_>> {
    let source = Source::new(text);
    let mut statements = Vec::new();
    let mut tokens = Vec::new();
    let mut start = 0;
    let mut depth = 0;

    for token in source.lex() {
        let kind = token.kind();
        depth += depth_change(kind);
        if !is_filler(kind) {
            tokens.push(token);
        }

        let end = token.span().end();
        let is_complete = kind == TokenKind::Eof || (kind == TokenKind::Newline && depth <= 0);
        if is_complete && end > start {
            statements.push(Statement::new(source, start..end, &tokens));
            tokens.clear();
            start = end;
        }
    }
    statements
}

/// Returns 1 for an opening bracket, and -1 for a closing one.
pub(super) fn depth_change(kind: TokenKind) -> isize {
    match kind {
        TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket => 1,
        TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket => -1,
        _ => 0,
    }
}

pub(super) fn is_filler(kind: TokenKind) -> bool {
    matches!(
        kind,
        TokenKind::Whitespace | TokenKind::Comment | TokenKind::Newline | TokenKind::Eof
    )
}

/// Returns the index at which the prose directly above a statement begins. A comment that is indented further
/// continues the line above it.
pub(super) fn start_of_prose(statements: &[Statement<'_>], index: usize) -> usize {
    let indent = statements[index].indent().len();
    let above = statements[..index].iter().rev();
    index
        - above
            .take_while(|line| line.is_prose() && line.indent().len() <= indent)
            .count()
}

pub(super) fn is_valid_toml(text: &str) -> bool {
    DeTable::parse(text).is_ok()
}

/// Removes the byte order mark, and ends lines with LF. Line breaks in a string stay, because they are its value.
pub(super) fn with_unix_line_ends(text: &str) -> String {
    let mut converted = String::with_capacity(text.len());
    for token in Source::new(text).lex() {
        match token.kind() {
            TokenKind::Newline => converted.push('\n'),
            _ => converted.push_str(&text[token.span().start()..token.span().end()]),
        }
    }
    converted
}

/// Converts a text like [`with_unix_line_ends`] and ends its last line, so that any line can follow any other.
pub(crate) fn with_complete_lines(text: &str) -> String {
    let mut converted = with_unix_line_ends(text);
    if !converted.is_empty() && !converted.ends_with('\n') {
        converted.push('\n');
    }
    converted
}
