//! `then.cookies`: flags for the cookies that nodes set.

use crate::model::bounds::ROUTE_VALUES_MAX;
use crate::model::{SameSite, TextPattern};
use crate::settings::{Bool, Choice, OneOrMore, SectionReader, SettingType, Text, section};

const NAME: Text<TextPattern> = Text::parsed("names of cookies; * matches any characters: \"session\", \"app_*\"");

section! {
    /// Flags that are added to the cookies in the responses of nodes.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct CookieFlags {
        /// Cookies that get the flags.
        names: Vec<TextPattern> =
            OneOrMore(NAME, ROUTE_VALUES_MAX).optional("all").map(Option::unwrap_or_default).named("name"),
        /// Adds `Secure`, so that browsers send the cookie only over HTTPS.
        secure: bool = Bool.default(false),
        /// Adds `HttpOnly`, so that scripts cannot read the cookie.
        http_only: bool = Bool.default(false),
        /// Sets `SameSite`, in place of the value of the node.
        same_site: Option<SameSite> = Choice::new(&SameSite::ALL).optional("as the node sends it"),
    }
    check: Self::check
}

impl CookieFlags {
    fn check(&self, s: &mut SectionReader<'_>) {
        if !self.secure && !self.http_only && self.same_site.is_none() {
            s.error(
                "",
                "it sets no flag",
                "add secure = true, http_only = true or same_site = \"lax\"",
            );
        }
    }
}
