//! Secrets of webhooks, and their removal from messages about webhooks.

use std::fmt;
use std::sync::Arc;

/// Minimum length of a part of a secret that is redacted on its own, in bytes.
const WORD_BYTES_MIN: usize = 4;
/// The text that replaces a secret.
const REDACTED: &str = "***";

/// A text that is sent to a service and never shown.
#[derive(Clone, Eq, PartialEq)]
pub struct Secret(Arc<str>);

impl Secret {
    /// Returns the text, for the request that needs it.
    pub(super) fn expose(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

/// Removes secrets from texts. A server may repeat them in another form: decoded, escaped, in another case, or in
/// parts. So each part of a secret, and each run of letters and digits in it, is redacted too.
pub(super) struct Redactor {
    /// The secrets and their parts in lower case, the longest first.
    words: Vec<String>,
    /// Host names and addresses in lower case, the longest first. They may be short, so parts of words do not count.
    hosts: Vec<String>,
}

impl Redactor {
    pub(super) fn new<'a>(secrets: impl IntoIterator<Item = &'a str>) -> Self {
        let mut words = Vec::new();
        for secret in secrets {
            for text in [secret.to_owned(), percent_decoded(secret)] {
                let text = text.to_ascii_lowercase();
                let url_parts = text.split(|c: char| c.is_whitespace() || matches!(c, '/' | '?' | '&' | '='));
                let alphanumeric_runs = text.split(|c: char| !c.is_alphanumeric());
                let parts = url_parts.chain(alphanumeric_runs);
                words.extend(parts.filter(|part| part.len() >= WORD_BYTES_MIN).map(str::to_owned));
                words.push(text);
            }
        }

        // The path `/` is not a secret.
        words.retain(|word| word.chars().any(char::is_alphanumeric));
        // The longest word comes first, so that a whole secret matches before its parts.
        words.sort_unstable_by(|a, b| b.len().cmp(&a.len()).then_with(|| a.cmp(b)));
        words.dedup();
        Self {
            words,
            hosts: Vec::new(),
        }
    }

    /// Redacts this host name or address, too.
    pub(super) fn with_host(mut self, host: &str) -> Self {
        if !host.is_empty() {
            self.hosts.push(host.to_ascii_lowercase());
        }
        self.hosts.sort_unstable_by_key(|host| std::cmp::Reverse(host.len()));
        self
    }

    /// Returns the text without secrets.
    pub(super) fn redact(&self, text: &str) -> String {
        // The lower-case copy has the same length, so positions are valid in both texts.
        let lowercase = text.to_ascii_lowercase();
        let mut redacted = String::with_capacity(text.len());
        let mut position = 0;

        while let Some(next_char) = text[position..].chars().next() {
            let rest = &lowercase[position..];
            let word = self.words.iter().find(|word| rest.starts_with(word.as_str()));
            let host = self.find_leading_host(&text[..position], rest);

            match word.or(host) {
                Some(secret) => {
                    redacted.push_str(REDACTED);
                    position += secret.len();
                }
                None => {
                    redacted.push(next_char);
                    position += next_char.len_utf8();
                }
            }
        }
        redacted
    }

    /// Returns the host with which `rest` begins, as a whole word: the host `chat` does not match in `chatter`.
    fn find_leading_host(&self, preceding_text: &str, rest: &str) -> Option<&String> {
        self.hosts.iter().find(|host| {
            let Some(following_text) = rest.strip_prefix(host.as_str()) else {
                return false;
            };
            can_precede_host(preceding_text) && !following_text.starts_with(char::is_alphanumeric)
        })
    }
}

/// Returns true unless the text ends within a word. An escaped character, such as `%2F` in an encoded URL, or `\n` and
/// `\u002f` in JSON, is not a part of the word after it.
fn can_precede_host(text: &str) -> bool {
    let ends_with_escape = |(prefix, digits): (&str, usize)| {
        let parts = text.len().checked_sub(digits).and_then(|at| text.split_at_checked(at));
        parts.is_some_and(|(before, code)| before.ends_with(prefix) && code.chars().all(|c| c.is_ascii_hexdigit()))
    };
    !text.ends_with(char::is_alphanumeric)
        || [r"\n", r"\r", r"\t"].into_iter().any(|escape| text.ends_with(escape))
        || [("%", 2), (r"\u", 4)].into_iter().any(ends_with_escape)
}

fn percent_decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, after @ ..] = rest {
        let hex = after.get(..2).and_then(|hex| std::str::from_utf8(hex).ok());
        match hex.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) if *first == b'%' => {
                bytes.push(byte);
                rest = &after[2..];
            }
            _ => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_in_every_encoding() {
        let redactor = Redactor::new([
            "/services/T024/B-1%2FsEcRet?sig=a%2Bbcde",
            "Bearer k-1",
            "Basic ab-cd-ef",
            "/",
        ]);
        for (text, redacted) in [
            (
                "no route /services/T024/B-1%2FsEcRet?sig=a%2Bbcde here",
                "no route *** here",
            ),
            (
                "no route /services/T024/B-1/sEcRet?sig=a+bcde here",
                "no route *** here",
            ),
            (r#"{"path":"\/SERVICES\/t024\/x"}"#, r#"{"path":"\/***\/***\/x"}"#),
            ("token bearer K-1 is wrong", "token *** is wrong"),
            ("no B-1/sEcRet", "no B-1/***"),
            ("ab-cd-ef is no key", "*** is no key"),
            ("the secret and ä", "the *** and ä"),
            ("404 Not Found /", "404 Not Found /"),
        ] {
            assert_eq!(redactor.redact(text), redacted);
        }
        assert_eq!(format!("{:?}", Secret::from("R0UT1NG")), "***");
    }

    #[test]
    fn hosts_are_redacted_only_as_whole_words() {
        let redactor = Redactor::new(["/"])
            .with_host("am")
            .with_host("AM:9093")
            .with_host("10.0.0.1");
        for (text, redacted) in [
            ("I am the program at AM:9093.", "I *** the program at ***."),
            ("example amber 110.0.0.1 10.0.0.10", "example amber 110.0.0.1 10.0.0.10"),
            ("(10.0.0.1:80)", "(***:80)"),
            ("http%3A%2F%2F10.0.0.1%3A80%2F", "http%3A%2F%2F***%3A80%2F"),
            (r"http:\u002f\u002fam:9093\u002f", r"http:\u002f\u002f***\u002f"),
            (r"connection refused:\n10.0.0.1:80", r"connection refused:\n***:80"),
        ] {
            assert_eq!(redactor.redact(text), redacted);
        }
    }
}
