//! Answers whether this peer can serve each site, route and listener.
//!
//! It reads what requests use, and sends none: the table of routes, the certificates of the listeners
//! (`certificates.rs`), the providers of logins, the folders, and the nodes in the view (`pools.rs`). The answer is a
//! part of the list of problems: each problem names what is not served because of it.

mod certificates;
mod pools;

use std::collections::{BTreeSet, HashMap};

use evenkeel_control::problems::{HealthStatus, Problem, ProblemCode, Severity};
use evenkeel_core::model::{FinalAction, FolderName, ListenerRole, Login, PoolName, Route, SharedKind};
use evenkeel_core::settings::Switch;
use evenkeel_core::view::View;
use evenkeel_proxy::{ListenerSettings, Protocol};

use self::certificates::HostCertificates;
use super::folders::{ClosedFolders, folders_of};
use crate::peer::Handles;

/// The position of a problem in the list.
type Cause = usize;

/// A search for everything that this peer cannot serve.
struct OutageSearch<'a> {
    handles: &'a Handles,
    view: &'a View,
    listeners: &'a [ListenerSettings],
    closed_folders: &'a ClosedFolders,
    problems: &'a mut Vec<Problem>,
    /// The problems of each pool that has any.
    by_pool: HashMap<PoolName, Vec<Cause>>,
}

/// Notes in each problem what this peer cannot serve because of it, and adds the causes that the list lacks.
pub(super) fn mark_unserved(
    problems: &mut Vec<Problem>,
    handles: &Handles,
    view: &View,
    closed_folders: &ClosedFolders,
    now_ms: u64,
) {
    let Some(status) = handles.settings.load_full() else {
        return;
    };
    let listeners = &status.settings.proxy.listeners;
    if listeners.is_empty() {
        return;
    }

    let mut by_pool: HashMap<PoolName, Vec<Cause>> = HashMap::new();
    for (position, problem) in problems.iter().enumerate() {
        if let Some(pool) = &problem.pool {
            by_pool.entry(pool.clone()).or_default().push(position);
        }
    }

    let mut search = OutageSearch {
        handles,
        view,
        listeners,
        closed_folders,
        problems,
        by_pool,
    };
    search.examine_routes(&HostCertificates::new(handles, view, listeners, now_ms));
    for listener in listeners {
        if let Some(cause) = search.listener_cause(listener) {
            search.problems[cause]
                .unserved
                .push(format!("listener {}", listener.name));
        }
    }

    // All clients of a floating address arrive at its holder, so the other peers are no help.
    let holds_address = handles.addresses.list().iter().any(|(_, is_held)| *is_held);
    let severity = if holds_address {
        Severity::Critical
    } else {
        Severity::Warning
    };
    for problem in problems.iter_mut().filter(|problem| problem.is_outage()) {
        problem.unserved.sort();
        problem.unserved.dedup();
        problem.severity = problem.severity.min(severity);
        if problem.code == ProblemCode::RequestsFailing {
            // The other peers have the same nodes, and only seem to serve the site if they get no requests for it.
            problem.severity = Severity::Critical;
        }
        problem.health = problem.health.max(Some(HealthStatus::Degraded));
    }
}

impl OutageSearch<'_> {
    fn examine_routes(&mut self, certificates: &HostCertificates<'_>) {
        let maintenance = self.handles.maintenance.active();
        let is_in_maintenance = |route: &Route| {
            let is_closed = |host: &str| {
                maintenance
                    .iter()
                    .any(|period| period.host == host || period.hosts.iter().any(|closed| closed == host))
            };
            !route.when.hosts.is_empty() && route.when.hosts.iter().all(|host| is_closed(host.as_str()))
        };

        let view = self.view;
        let routes = || view.routes().entries().iter().map(|entry| &entry.route);
        let keeping_stale_pages: BTreeSet<String> = routes()
            .filter(|route| keeps_stale_pages(route))
            .map(shown_name)
            .collect();
        let mut causes_with_stale_pages: BTreeSet<Cause> = BTreeSet::new();

        for route in routes() {
            if !self.listeners.iter().any(|listener| applies_at(route, listener)) || is_in_maintenance(route) {
                continue;
            }

            let of_destination = self.destination_cause(route);
            if let Some(cause) = of_destination
                && matches!(route.then.end, Some(FinalAction::Forward(_)))
                && keeping_stale_pages.contains(&shown_name(route))
            {
                causes_with_stale_pages.insert(cause);
            }

            let causes = [
                certificates
                    .find_fault(route)
                    .map(|fault| self.certificate_cause(&fault)),
                route
                    .then
                    .login
                    .as_ref()
                    .and_then(|login| self.login_cause(route, login)),
                route.then.check.as_ref().and_then(|check| self.pool_cause(&check.pool)),
                of_destination,
            ];
            for cause in causes.into_iter().flatten() {
                self.problems[cause].unserved.push(shown_name(route));
            }
        }

        for cause in causes_with_stale_pages {
            let problem = &mut self.problems[cause];
            problem.message += " Clients still get the pages that `cache.stale` keeps.";
            problem.advice += " Change only the nodes of a site with a cache now: other changes drop its pages.";
        }
    }

    fn destination_cause(&mut self, route: &Route) -> Option<Cause> {
        match route.then.end.as_ref()? {
            FinalAction::Forward(forward) => self.forward_cause(forward),
            FinalAction::Files(files) => {
                let of_pool = files
                    .otherwise
                    .as_ref()
                    .and_then(|fallback| self.pool_cause(&fallback.pool));
                of_pool.or_else(|| self.folder_cause(&files.folder))
            }
            FinalAction::Redirect(_) | FinalAction::Answer(_) | FinalAction::Refuse(_) | FinalAction::Direct(_) => None,
        }
    }

    fn folder_cause(&mut self, name: &FolderName) -> Option<Cause> {
        let (reason, advice) = if folders_of(self.listeners).iter().any(|folder| folder.name == *name) {
            (
                self.closed_folders.reason(name)?,
                "Restore the folder, or correct its path in the site, in [[shared.files]] or in [[files]].",
            )
        } else if self.is_shared_folder(name) {
            (
                "it does not use this shared folder",
                "Check `catalog.accept_shared` and `catalog.file_folders` in its file; `evenkeel settings` shows more.",
            )
        } else {
            (
                "its settings have no [[files]] with this name",
                "Add it to the catalog as [[shared.files]], or to the settings of this peer.",
            )
        };
        let message = format!("This peer cannot serve the files of {name}: {reason}.");
        Some(self.find_or_add(Problem::new(ProblemCode::FolderMissing, message, advice).named(name.as_str())))
    }

    fn is_shared_folder(&self, name: &FolderName) -> bool {
        let applied = self.handles.catalog.applied();
        let shared = applied.catalog.shared();
        shared
            .iter()
            .any(|item| item.kind == SharedKind::Files && item.name == name.as_str())
    }

    fn login_cause(&self, route: &Route, login: &Login) -> Option<Cause> {
        if let Some(name) = &login.oidc
            && let Some(cause) = self.provider_cause(&format!("oidc {name}"))
        {
            return Some(cause);
        }

        if let Some(name) = &login.jwt {
            // Tokens are still verified with the last keys of an issuer that is down.
            let has_keys = self
                .handles
                .users
                .logins
                .issuer(name.as_str())
                .is_some_and(|issuer| issuer.has_keys());
            if !has_keys {
                return self.provider_cause(&format!("jwt {name}"));
            }
        }
        self.find(ProblemCode::LoginWithoutUsers, &format!("route {}", route.name))
    }

    fn provider_cause(&self, name: &str) -> Option<Cause> {
        self.find(ProblemCode::LoginWithoutProvider, name)
            .or_else(|| self.find(ProblemCode::ProviderFailing, name))
    }

    /// Returns why the clients of a listener fail, if no route takes them.
    fn listener_cause(&mut self, listener: &ListenerSettings) -> Option<Cause> {
        let ListenerSettings { name, pool, .. } = listener;
        if let Some(cause) = self.find(ProblemCode::LoginWithoutUsers, &format!("listener {name}")) {
            return Some(cause);
        }

        let mut cause = self
            .find(ProblemCode::ListenerWithoutPool, name.as_str())
            .or_else(|| self.pool_cause(pool));
        if listener.role() == Some(ListenerRole::Writer) {
            cause = cause.or_else(|| self.find_in_pool(ProblemCode::WriterWithoutPrimary, pool));
        }
        let cause = cause?;

        let is_pool_unused = match listener.protocol {
            Protocol::Http(_) => self.view.routes().covers_listener(name),
            Protocol::Tcp(_) | Protocol::Proxy(_) => self.view.routes().covers_tcp_listener(name),
        };
        (!is_pool_unused).then_some(cause)
    }

    fn find(&self, code: ProblemCode, name: &str) -> Option<Cause> {
        self.problems
            .iter()
            .position(|problem| problem.code == code && problem.name == name)
    }

    fn find_in_pool(&self, code: ProblemCode, pool: &PoolName) -> Option<Cause> {
        let mut causes = self.by_pool.get(pool)?.iter().copied();
        causes.find(|cause| self.problems[*cause].code == code)
    }

    fn find_or_add(&mut self, problem: Problem) -> Cause {
        let is_same =
            |other: &Problem| other.code == problem.code && other.name == problem.name && other.pool == problem.pool;
        if let Some(cause) = self.problems.iter().rposition(is_same) {
            return cause;
        }
        self.problems.push(problem);
        self.problems.len() - 1
    }
}

/// Returns true if clients of a listener may meet a route.
fn applies_at(route: &Route, listener: &ListenerSettings) -> bool {
    if route.when.listeners.is_empty() {
        matches!(listener.protocol, Protocol::Http(_))
    } else {
        route.when.listeners.contains(&listener.name)
    }
}

/// Returns true if a route lets the cache answer while nodes are down.
fn keeps_stale_pages(route: &Route) -> bool {
    matches!(&route.then.cache, Some(Switch::On(policy)) if !policy.stale.is_zero())
}

/// Returns the name of the site of a route, or `route NAME`.
fn shown_name(route: &Route) -> String {
    match &route.site {
        Some(site) => site.to_string(),
        None => format!("route {}", route.name),
    }
}
