//! The protections that a request meets on its way, and whether one is as strict as another.

use super::super::compare::is_range_within;
use super::super::glob;
use super::wishes::find_exceptions;
use crate::model::{ClientPattern, Conditions, ExternalAuth, FinalAction, FixedResponse, Login, Route, TextPattern};

/// The kind of a protection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum GuardKind {
    /// Users have to log in.
    Login,
    /// An authorization server decides.
    Check,
    /// Only some client addresses may pass.
    Clients,
    /// The path is refused.
    Refusal,
    /// Clients need a certificate.
    Certificate,
}

#[derive(Clone, PartialEq)]
enum GuardRule<'a> {
    Login(&'a Login),
    Check(&'a ExternalAuth),
    Clients(Vec<&'a ClientPattern>),
    Refusal,
    Certificate,
}

/// One protection.
#[derive(Clone)]
pub(super) struct Guard<'a> {
    rule: GuardRule<'a>,
    /// `None`: the listener has it.
    pub(super) route: Option<&'a Route>,
    /// False if it stops a request by the way, and says nothing about how the backend is to be protected.
    pub(super) is_meant: bool,
}

impl<'a> Guard<'a> {
    pub(super) fn for_certificates(is_meant: bool) -> Self {
        Self {
            rule: GuardRule::Certificate,
            route: None,
            is_meant,
        }
    }

    /// Returns the protections that a route has for the requests that match it.
    pub(super) fn from_route(route: &'a Route) -> Vec<Self> {
        if !route.is_protection() {
            return Vec::new();
        }

        let Route { when, then, .. } = route;
        // Such an answer says that a page is gone or out of order, and hides nothing.
        let is_notice = matches!(
            then.end,
            Some(FinalAction::Answer(FixedResponse {
                status: 410 | 500..,
                ..
            }))
        );

        let mut rules = Vec::new();
        rules.extend(then.login.as_ref().map(GuardRule::Login));
        rules.extend(then.check.as_ref().map(GuardRule::Check));
        if then.rejects() && when.permits_clients() {
            rules.push(GuardRule::Clients(when.permitted_clients()));
        } else if then.rejects() && !is_notice {
            rules.push(GuardRule::Refusal);
        }

        rules.into_iter().map(|rule| Self::new(rule, route)).collect()
    }

    /// Creates the protection of a route that serves only these clients.
    pub(super) fn for_clients(route: &'a Route, clients: &'a [ClientPattern]) -> Self {
        Self::new(GuardRule::Clients(clients.iter().collect()), route)
    }

    fn new(rule: GuardRule<'a>, route: &'a Route) -> Self {
        Self {
            rule,
            route: Some(route),
            is_meant: true,
        }
    }

    pub(super) fn kind(&self) -> GuardKind {
        match self.rule {
            GuardRule::Login(_) => GuardKind::Login,
            GuardRule::Check(_) => GuardKind::Check,
            GuardRule::Clients(_) => GuardKind::Clients,
            GuardRule::Refusal => GuardKind::Refusal,
            GuardRule::Certificate => GuardKind::Certificate,
        }
    }

    /// Returns the conditions under which its route lets visitors pass.
    pub(super) fn exceptions(&self) -> Vec<&'a Conditions> {
        self.route.map(|route| find_exceptions(&route.when)).unwrap_or_default()
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.rule == other.rule && self.exceptions() == other.exceptions()
    }

    /// Returns true if this lets nobody pass whom `other` stops. A refusal says only that a path is not public: its
    /// pages are usually meant to be reached on a protected host.
    pub(super) fn covers(&self, other: &Self) -> bool {
        match (&self.rule, &other.rule) {
            (GuardRule::Refusal, _) | (_, GuardRule::Refusal) | (GuardRule::Certificate, GuardRule::Certificate) => {
                true
            }
            (GuardRule::Login(own), GuardRule::Login(other)) => admits_no_more(own, other),
            (GuardRule::Check(own), GuardRule::Check(other)) => own.pool == other.pool && own.path == other.path,
            (GuardRule::Clients(own), GuardRule::Clients(other)) => own
                .iter()
                .all(|client| other.iter().any(|wider| is_range_within(client, wider))),
            _ => false,
        }
    }
}

fn admits_no_more(login: &Login, other: &Login) -> bool {
    let is_within = |names: &[TextPattern], wider: &[TextPattern]| {
        let covers = |wide: &TextPattern, name: &TextPattern| {
            glob::covers(wide.as_str().as_bytes(), name.as_str().as_bytes(), false)
        };
        names.iter().all(|name| wider.iter().any(|wide| covers(wide, name)))
    };
    let admits_all = |login: &Login| {
        (login.users.is_empty() && login.groups.is_empty()) || login.users.iter().any(|user| user.as_str() == "*")
    };

    let has_same_providers = login.oidc == other.oidc && login.jwt == other.jwt;
    let has_fewer_names = is_within(&login.users, &other.users) && is_within(&login.groups, &other.groups);
    has_same_providers && (admits_all(other) || (!admits_all(login) && has_fewer_names))
}
