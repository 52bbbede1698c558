//! The user names of proxy clients, which also choose an exit: `ada-region-us-session-7`. Pure.

/// The parts of the user name that the client of a proxy listener sends.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ProxyUserName<'a> {
    /// The name of the user.
    pub user: &'a str,
    /// The region of the exit.
    pub region: Option<&'a str>,
    /// Any text. Connections with the same one get the same exit.
    pub session: Option<&'a str>,
}

impl<'a> ProxyUserName<'a> {
    /// Splits a name at the words `region` and `session`, in any order. All parts may contain hyphens.
    pub fn parse(text: &'a str) -> Self {
        let region = Keyword::find(text, "region-");
        let session = Keyword::find(text, "session-");

        let part_from = |start: usize| {
            let later = [region, session]
                .into_iter()
                .flatten()
                .filter(|keyword| keyword.value_start > start);
            let end = later.map(|keyword| keyword.previous_end).min().unwrap_or(text.len());
            // The hyphen after one word may also be the one before the other.
            &text[start..end.max(start)]
        };
        Self {
            user: part_from(0),
            region: region.map(|keyword| part_from(keyword.value_start)),
            session: session.map(|keyword| part_from(keyword.value_start)),
        }
    }
}

/// The position of `region-` or `session-` in a user name.
#[derive(Clone, Copy)]
struct Keyword {
    /// End of the part before the word, without the hyphen between them.
    previous_end: usize,
    value_start: usize,
}

impl Keyword {
    /// Finds the word at the beginning of the text, or after a hyphen.
    fn find(text: &str, word: &str) -> Option<Self> {
        let mut starts = text.match_indices(word).map(|(start, _)| start);
        let start = starts.find(|&start| start == 0 || text[..start].ends_with('-'))?;
        Some(Self {
            previous_end: start.saturating_sub(1),
            value_start: start + word.len(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_is_named() {
        for (text, user, region, session) in [
            ("ada", "ada", None, None),
            ("ada-region-us", "ada", Some("us"), None),
            (
                "ci-bot-region-eu-west-1-session-a-7",
                "ci-bot",
                Some("eu-west-1"),
                Some("a-7"),
            ),
            ("ada-session-7-region-us", "ada", Some("us"), Some("7")),
            ("region-us", "", Some("us"), None),
            ("ada-region-session-7", "ada", Some(""), Some("7")),
            ("subregion-us", "subregion-us", None, None),
            ("ü-session-", "ü", None, Some("")),
        ] {
            assert_eq!(
                ProxyUserName::parse(text),
                ProxyUserName { user, region, session },
                "{text}"
            );
        }
    }
}
