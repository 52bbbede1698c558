//! Texts from commands, drivers and other peers, which may contain anything.

use super::bounds::WORDS_CHARS_MAX;

/// Makes an untrusted text safe to show: a single line without control characters and without characters that change
/// the direction of text, at most [`WORDS_CHARS_MAX`] characters long.
pub fn sanitize_line(text: &str) -> String {
    let is_hidden = |c: char| {
        c.is_control()
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
    };
    let shown = |c: char| match c {
        '\t' | '\n' | '\r' => ' ',
        c if is_hidden(c) => '?',
        c => c,
    };

    let mut characters = text.trim().chars().map(shown);
    let mut line: String = characters.by_ref().take(WORDS_CHARS_MAX - 1).collect();
    if let Some(last_that_fits) = characters.next() {
        let is_too_long = characters.next().is_some();
        line.push(if is_too_long { '…' } else { last_that_fits });
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_text_becomes_one_short_printable_line() {
        assert_eq!(
            sanitize_line(" two\nlines\u{1b}[31m \u{202e}turned\n"),
            "two lines?[31m ?turned"
        );
        let long = sanitize_line(&"ä".repeat(10_000));
        assert_eq!(long.chars().count(), WORDS_CHARS_MAX);
        assert!(long.ends_with('…'));
        let whole = "x".repeat(WORDS_CHARS_MAX);
        assert_eq!(sanitize_line(&whole), whole);
    }
}
