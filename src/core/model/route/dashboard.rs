//! The roles of the users of a route that shows the dashboard.

use super::login::Login;
use super::text_matchers::TEXT;
use crate::model::TextPattern;
use crate::model::bounds::LOGIN_NAMES_MAX;
use crate::settings::{Bool, OneOrMore, SectionReader, SettingType, section};

section! {
    /// The users of each role, or with OpenID their groups. The highest role that matches counts.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct DashboardRoles {
        /// Users who may also change the catalog. With `login.oidc`, all roles name groups.
        admins: Vec<TextPattern> = OneOrMore(TEXT, LOGIN_NAMES_MAX).optional("none").map(Option::unwrap_or_default),
        /// Users who may also see failed requests, drain nodes, shift traffic and begin a maintenance.
        operators: Vec<TextPattern> = OneOrMore(TEXT, LOGIN_NAMES_MAX).optional("none").map(Option::unwrap_or_default),
        /// Users who may only read. `"*"` is everybody who passes a login with a password.
        viewers: Vec<TextPattern> = OneOrMore(TEXT, LOGIN_NAMES_MAX).optional("none").map(Option::unwrap_or_default),
        /// Also serves the API at this host, over HTTPS, to programs with a token of `evenkeel tokens`.
        api: bool = Bool.default(false),
        /// Lets admins add, change and remove sites and users in the browser.
        edit: bool = Bool.default(false),
    }
}

impl DashboardRoles {
    /// Returns the users or groups of all roles.
    pub fn names(&self) -> impl Iterator<Item = &TextPattern> {
        self.admins.iter().chain(&self.operators).chain(&self.viewers)
    }

    /// Checks the roles together with the login of their route.
    pub(super) fn check_with_login(&self, login: Option<&Login>, s: &mut SectionReader<'_>) {
        let is_everybody = |name: &TextPattern| name.as_str().bytes().all(|byte| byte == b'*');
        let (why, hint) = match login {
            None => (
                "it needs a login",
                "add login = { users = \"*\" }, or login = { oidc = \"NAME\" }",
            ),
            Some(login) if login.jwt.is_some() => ("browsers cannot log in with a token", "remove jwt from the login"),
            Some(_) if self.names().next().is_none() => ("it names nobody", "write dashboard = { admins = [\"ada\"] }"),
            Some(login) if login.oidc.is_some() && self.names().any(is_everybody) => (
                "with OpenID, \"*\" could be anybody who has an account at the provider",
                "name a group instead",
            ),
            Some(_) => return,
        };
        s.error("dashboard", why, hint);
    }
}
