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
        let find = |word: &str| {
            let starts = text
                .match_indices(word)
                .map(|(at, _)| at)
                .find(|at| *at == 0 || text[..*at].ends_with('-'))?;
            Some((starts.saturating_sub(1), starts + word.len()))
        };
        let marks = [find("region-"), find("session-")];
        // The hyphen after one word may also be the one before the other.
        let part_from = |start: usize, after: Option<usize>| {
            let next = marks
                .iter()
                .flatten()
                .filter(|(_, value)| after < Some(*value))
                .map(|(hyphen, _)| *hyphen)
                .min();
            &text[start..next.unwrap_or(text.len()).max(start)]
        };
        let [region, session] = marks.map(|mark| mark.map(|(_, value)| part_from(value, Some(value))));
        Self {
            user: part_from(0, None),
            region,
            session,
        }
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
