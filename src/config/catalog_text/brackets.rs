//! Changes the elements of a list or an inline table, and keeps the comments of those that stay.

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use super::statements::{depth_change, is_filler};

/// A value of a list, or a key with its value in an inline table.
pub(super) struct BracketElement {
    /// The comments above it, and its indent.
    before: String,
    pub(super) code: String,
    /// The rest of its line, unless another element follows there.
    after: String,
}

/// A list or an inline table, without its commas.
#[derive(Default)]
pub(super) struct Brackets {
    /// The opening bracket with the rest of its line, unless an element follows there.
    opening: String,
    pub(super) elements: Vec<BracketElement>,
    closing: String,
    has_last_comma: bool,
    is_multiline: bool,
    /// The indent of new elements, if they get their own lines.
    indent: Option<String>,
}

impl Brackets {
    /// Splits a valid value that begins with `[` or `{`.
    pub(super) fn new(value: &str) -> Self {
        let inner = &value[1..value.len() - 1];
        let mut brackets = Self {
            opening: value[..1].to_owned(),
            ..Self::default()
        };

        let mut filler = String::new();
        let mut depth = 0;
        for token in Source::new(inner).lex() {
            let written = &inner[token.span().start()..token.span().end()];
            depth += depth_change(token.kind());

            if is_filler(token.kind()) {
                filler.push_str(written);
            } else if token.kind() == TokenKind::Comma && depth == 0 {
                brackets.has_last_comma = true;
            } else {
                brackets.add_token(&filler, written);
                filler.clear();
            }
        }

        brackets.closing = brackets.end_line(&filler) + &value[value.len() - 1..];
        if let Some(last) = brackets.elements.last()
            && !last.after.is_empty()
        {
            brackets.indent = last.before.rsplit('\n').next().map(str::to_owned);
        }
        brackets
    }

    fn add_token(&mut self, filler: &str, token: &str) {
        if !self.has_last_comma
            && let Some(element) = self.elements.last_mut()
        {
            element.code.push_str(filler);
            element.code.push_str(token);
            return;
        }

        let before = self.end_line(filler);
        self.elements.push(BracketElement {
            before,
            code: token.to_owned(),
            after: String::new(),
        });
        self.has_last_comma = false;
    }

    /// Gives the first line of the spaces and comments after an element to that element, and returns the rest.
    fn end_line(&mut self, filler: &str) -> String {
        let (line_end, rest) = filler.split_at(filler.find('\n').map_or(0, |index| index + 1));
        self.is_multiline |= !line_end.is_empty();

        match self.elements.last_mut() {
            Some(element) => element.after.push_str(line_end),
            None => self.opening.push_str(line_end),
        }
        rest.to_owned()
    }

    /// Appends an element in the layout of the last written one.
    pub(super) fn push(&mut self, code: String) {
        let after = if self.indent.is_some() { "\n" } else { "" };
        self.elements.push(BracketElement {
            before: self.indent.as_deref().unwrap_or(" ").to_owned(),
            code,
            after: after.to_owned(),
        });
    }

    pub(super) fn text(&self) -> String {
        if !self.is_multiline {
            let codes: Vec<&str> = self.elements.iter().map(|element| element.code.as_str()).collect();
            let padding = if self.opening == "{" && !codes.is_empty() {
                " "
            } else {
                ""
            };
            return [&self.opening, padding, &codes.join(", "), padding, self.closing.trim()].concat();
        }

        let mut text = self.opening.clone();
        for (index, element) in self.elements.iter().enumerate() {
            text.push_str(&element.before);
            text.push_str(&element.code);
            if self.has_last_comma || index + 1 < self.elements.len() {
                text.push(',');
            }
            text.push_str(&element.after);
        }
        text + &self.closing
    }
}
