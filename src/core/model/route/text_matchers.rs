//! The conditions on texts that a client sends: headers, cookies, query parameters and claims.

use std::sync::Arc;

use crate::model::TextPattern;
use crate::model::bounds::{ROUTE_VALUES_MAX, TEXT_PATTERN_BYTES_MAX};
use crate::settings::{Bool, OneOrMore, SettingType, Text, ValueError, check_length, quote, section};

pub(super) const TEXT: Text<TextPattern> = Text::parsed("strings; * matches any characters: \"gold\", \"v2*\"");
pub(super) const USER_AGENT: Text<Arc<str>> = Text::new(
    "strings, case-sensitive: \"iPhone\"",
    |text| Ok(check_length(text, 1, TEXT_PATTERN_BYTES_MAX)?.into()),
    |text| format!("{text:?}"),
);

/// Setting type for the name of a cookie or query parameter, which is compared exactly.
pub(super) const PLAIN_NAME: Text<Arc<str>> = Text::new(
    "a name of 1 to 128 letters, digits and signs, without spaces, quotes and , ; = & #",
    |text| {
        let is_one = (1..=128).contains(&text.len())
            && text
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b",;=\"&#".contains(&byte));
        if is_one {
            Ok(Arc::from(text))
        } else {
            Err(ValueError::new("it is not a valid name"))
        }
    },
    quote,
);

section! {
    /// A header, cookie, query parameter or claim that a request must have, optionally with certain values.
    #[derive(Clone, Debug, Eq, Hash, PartialEq)]
    pub struct NamedMatcher<N>(name_type: Text<N>) {
        /// Name of the header, cookie, parameter or claim.
        name: N = name_type.required("beta"),
        /// Its value.
        values: Vec<TextPattern> =
            OneOrMore(TEXT, ROUTE_VALUES_MAX).optional("any value").map(Option::unwrap_or_default).named("value"),
        /// Treats upper and lower case ASCII letters as the same in the value.
        ignore_case: bool = Bool.default(false),
    }
}
