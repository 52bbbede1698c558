//! Routes, as users write them: conditions for requests, and actions for those that match.

mod action;
mod cache;
mod condition;
mod cookie_flags;
mod dashboard;
mod destination;
mod field_changes;
mod limit;
mod local_response;
mod login;
mod mistaken_regex;
mod path_regex;
mod pattern;
mod regex_parts;
mod rewrite;
mod share;
mod subrequest;
mod template;
mod text_matchers;

pub use action::Actions;
pub use cache::CachePolicy;
pub use condition::{ClientPattern, Conditions, DomainPattern, Scheme};
pub use cookie_flags::CookieFlags;
pub use dashboard::DashboardRoles;
pub use destination::{Fallback, FinalAction, Forward, ForwardTarget, RegionChoice};
pub use field_changes::{FieldChanges, FieldValue, RemovedField, parse_changeable_header};
pub use limit::{
    ConnectionLimit, Ipv6Prefix, LIMITED_STATUS_DEFAULT, LimitError, LimitKeySource, LimitPolicy, Rate, RateLimit,
    RatePeriod,
};
pub use local_response::{FixedResponse, Redirect, RedirectStatus, StaticFiles};
pub use login::{IdentityFields, Login};
pub use path_regex::{PathCaptures, PathRegex, RegexError};
pub(super) use pattern::site_key;
pub use pattern::{FieldName, HostPattern, Method, PathPattern, PatternError, TextPattern};
pub use regex_parts::{ANY_PAGE, RegexParts};
pub use rewrite::{PrefixRewrite, RegexRewrite, Rewrite};
pub use share::{Percent, ShareBasis, TrafficShare};
pub use subrequest::{CopiedField, ExternalAuth, Mirror};
pub use template::{Template, TemplateError, TemplateSegment, TemplateVariable};
pub use text_matchers::NamedMatcher;

use crate::model::RouteName;
use crate::settings::{Bool, SectionReader, SettingType, integer, section, table};

section! {
    /// A route: conditions for requests, and actions for those that match.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Route {
        /// Name of the route, unique in the catalog.
        name: RouteName = RouteName::SETTING.required("api").unique(),
        /// First host of the `[[site]]` that this route was made for. It is only a label.
        site: Option<HostPattern> = site_key(),
        /// Routes with a lower number are evaluated first, those with the same number in the order in which they are
        /// written.
        priority: u16 = integer(0, 65_535).default_value(Self::PRIORITY_DEFAULT),
        /// Enables the route.
        enabled: bool = Bool.default(true),
        /// Conditions for a request. All keys that are set must match; in a list, one value must match. Without
        /// conditions, the route matches every HTTP request. A route that names a `tcp` listener and has no condition
        /// that needs HTTP applies to the connections of that listener.
        when: Conditions = table(|s| Conditions::read(s, 0)),
        /// Action for a request that matches.
        then: Actions = table(Actions::read),
    }
    check: Self::check
}

impl Route {
    fn check(&self, s: &mut SectionReader<'_>) {
        let is_refused = matches!(
            self.then.end,
            None | Some(FinalAction::Answer(_) | FinalAction::Refuse(_))
        );
        // In a protection, such a path is a hazard.
        if self.find_mistaken_protected_path().is_none() {
            for message in mistaken_regex::explain_regexes(&self.when, is_refused) {
                s.warn("when", message);
            }
        }
        if self.then.is_passthrough() {
            self.check_passthrough(s);
        }
        if let Some(FinalAction::Redirect(redirect)) = &self.then.end {
            self.check_captures(&redirect.to, s);
        }
    }

    fn check_captures(&self, template: &Template, s: &mut SectionReader<'_>) {
        let group_count = self.when.path_regex.as_ref().map_or(0, PathRegex::group_count);
        if let Some(group) = template.last_group().filter(|group| usize::from(*group) > group_count) {
            s.error(
                "then.redirect",
                format!("it has {{{group}}}, but `when.path_regex` has no such group"),
                "write a [[route]] with an expression such as when.path_regex = '^/old/(.*)$'",
            );
        }
    }

    /// Rejects what needs the content of a connection that is not decrypted.
    fn check_passthrough(&self, s: &mut SectionReader<'_>) {
        if self.when.needs_http() || self.when.is_random() {
            let hint = "use only server_name, listener, client, region, time and a share of clients";
            s.error(
                "when",
                "with passthrough, requests are not decrypted, so no condition can use them",
                hint,
            );
        } else if self.when.server_names.is_empty() {
            let hint = "write when = { server_name = \"mail.example.com\" }, or \"*\" for every name";
            s.error("when", "passthrough needs a server name", hint);
        }

        for key in self.then.http_keys() {
            s.error(
                key,
                "with passthrough, requests are not decrypted, so this cannot apply",
                "remove one of the two",
            );
        }
    }
}

impl Route {
    /// Default priority of a route.
    pub const PRIORITY_DEFAULT: u16 = 100;
    /// Priority of the destinations of sites, and of the routes of labels. It leaves one place for a route that
    /// handles all other requests.
    pub const PRIORITY_OF_HOSTS: u16 = u16::MAX - 1;

    /// Returns true if the route is enabled, and depends on who the user is.
    pub fn needs_identity(&self) -> bool {
        self.enabled && (self.then.login.is_some() || self.when.needs_claims())
    }

    /// Returns true if the route protects what later routes serve. A refusal of all that is left does not.
    pub fn guards_content(&self) -> bool {
        let Self { when, then, .. } = self;
        let asks_for_user = (then.login.is_some() || then.check.is_some()) && then.dashboard.is_none();
        asks_for_user || (then.rejects() && (when.names_paths() || when.permits_clients()))
    }

    /// Returns true if the route guards content against everybody whom it does not permit, unlike a block list.
    pub fn is_protection(&self) -> bool {
        self.guards_content() && !self.is_block_list()
    }

    /// Returns true if the route limits the requests for certain paths.
    pub fn limits_paths(&self) -> bool {
        (self.then.rate_limit.is_some() || self.then.connection_limit.is_some()) && self.when.names_paths()
    }

    /// Returns a path of a protection that is probably meant as a regular expression, and so matches nothing.
    pub fn find_mistaken_protected_path(&self) -> Option<&str> {
        if !self.is_protection() {
            return None;
        }
        mistaken_regex::find_regex_path(&self.when, self.then.rejects())
    }

    /// Returns true if the route refuses some visitors, and lets all others pass.
    pub fn is_block_list(&self) -> bool {
        let is_in_alternatives = !self.when.any.is_empty() && self.when.any.iter().all(Conditions::selects_visitors);
        self.then.rejects() && (self.when.selects_visitors() || is_in_alternatives)
    }

    /// Returns true if the route redirects to the same host with HTTPS.
    pub fn is_redirect_to_https(&self) -> bool {
        use TemplateSegment::{Text, Variable};
        use TemplateVariable::{Authority, Host};

        let Some(FinalAction::Redirect(redirect)) = &self.then.end else {
            return false;
        };
        match redirect.to.pieces() {
            [Text(scheme), Variable(Host | Authority), ..] => &**scheme == "https://",
            [Text(url), ..] => {
                let host = url
                    .strip_prefix("https://")
                    .and_then(|rest| rest.split(['/', ':']).next());
                matches!(&self.when.hosts[..], [only] if host == Some(only.as_str()))
            }
            _ => false,
        }
    }
}
