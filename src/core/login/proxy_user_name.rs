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

    /// Returns true if a name without a region seems to be meant to have one: `ada-regoin-us`, `ada_us`. `is_region`
    /// says whether a word is the name of a region. `is_user_known`: the user has logged in, so that part is right.
    pub fn has_misspelled_region(&self, is_user_known: bool, is_region: impl Fn(&str) -> bool) -> bool {
        if self.region.is_some() {
            return false;
        }

        // A session is any text, so the name of a region in it means nothing.
        let is_in_user = || has_region_keyword(self.user) || has_word(self.user, is_region);
        self.session.is_some_and(has_region_keyword) || (!is_user_known && is_in_user())
    }
}

/// Returns true if a text has the word `region` with at most one typing error, and something after it.
fn has_region_keyword(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let mut words = text.rsplit(|sign: char| !sign.is_ascii_alphanumeric()).skip(1);
    words.any(|word| word.len().abs_diff("region".len()) <= 1 && strsim::osa_distance(word, "region") <= 1)
}

/// Returns true if `matches` accepts a word of the text, or its end from a word on, such as `eu-west` in `ada.eu-west`.
fn has_word(text: &str, matches: impl Fn(&str) -> bool) -> bool {
    let text = text.to_ascii_lowercase();
    let is_separator = |sign: char| !sign.is_ascii_alphanumeric();
    let mut ends = text
        .match_indices(is_separator)
        .map(|(at, sign)| &text[at + sign.len()..]);
    matches(&text) || ends.any(&matches) || text.split(is_separator).any(&matches)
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
