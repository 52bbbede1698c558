//! The login that a route requires.

use std::time::Duration;

use super::subrequest::COPIED;
use super::text_matchers::TEXT;
use crate::model::bounds::LOGIN_NAMES_MAX;
use crate::model::{FieldName, ProviderName, TextPattern};
use crate::settings::{Bool, OneOrMore, SectionReader, SettingType, duration, section, table};

section! {
    /// The way in which users log in, and those who may pass.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct Login {
        /// Users who may pass. Without `oidc` and `jwt`, they log in with the password from `evenkeel users set`. With
        /// a provider, write `"*"` to let all its accounts pass.
        users: Vec<TextPattern> = OneOrMore(TEXT, LOGIN_NAMES_MAX)
            .optional("those of `groups`")
            .map(Option::unwrap_or_default),
        /// OpenID provider at which browsers log in.
        oidc: Option<ProviderName> = ProviderName::SETTING.optional("none").refers_to(&["oidc"]),
        /// Issuer whose JSON Web Tokens programs send as `Authorization: Bearer`.
        jwt: Option<ProviderName> = ProviderName::SETTING.optional("none").refers_to(&["jwt"]),
        /// Groups whose members may pass, in addition to `users`.
        groups: Vec<TextPattern> = OneOrMore(TEXT, LOGIN_NAMES_MAX)
            .optional("none")
            .map(Option::unwrap_or_default)
            .only_with_keys("`oidc` or `jwt`", &["oidc", "jwt"]),
        /// Lets CORS preflight requests pass without a user, because browsers send them without credentials. The client
        /// gets only the status, `Access-Control-*` and `Vary` of the response.
        preflight: bool = Bool.default(false),
        /// Time after which a browser has to log in again.
        session: Duration = duration("1s", "30d").default("12h"),
        /// Headers that tell nodes who the user is. They are removed from the requests of all clients, on all routes.
        fields: IdentityFields = table(IdentityFields::read).named("headers"),
    }
    check: Self::check
}

impl Login {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.users.is_empty() && self.oidc.is_none() && self.jwt.is_none() {
            let hint = "write users = [\"ada\"], users = \"*\" for all users, oidc = \"NAME\" or jwt = \"NAME\"";
            s.error("", "it does not say who may log in", hint);
        }
    }
}

section! {
    /// The names of the headers in which nodes get the identity of a user.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct IdentityFields {
        /// Header with the name of the user.
        user: FieldName = COPIED.default("remote-user"),
        /// Header with the email address, if the provider has one and does not call it unverified.
        email: FieldName = COPIED.default("remote-email"),
        /// Header with the groups, separated by commas. A comma within a name is written as `%2C`.
        groups: FieldName = COPIED.default("remote-groups"),
    }
}

impl IdentityFields {
    /// Returns the names of the headers for the user, the email address and the groups.
    pub fn names(&self) -> [&FieldName; 3] {
        [&self.user, &self.email, &self.groups]
    }
}
