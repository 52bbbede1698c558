//! Looks for problems while nobody asks, and passes them to the alerts of this peer and to the other peers.

use std::collections::HashSet;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_control::problems::{Problem, ProblemCode, Severity, shared_version, summarize_peer};
use evenkeel_core::model::{ListenerSummary, PeerSummary, Scheme, ServingSetup, SharedKind};
use evenkeel_core::sys;
use evenkeel_proxy::Protocol;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::finder::Problems;
use super::{folders, providers};
use crate::peer::{Handles, PeerSettings};

/// Interval between searches while nothing is wrong, in units of the interval for work that visits every node. A
/// problem may have begun this much earlier than its time says.
const QUIET_INTERVALS: u32 = 3;
/// While something is wrong, searches are more frequent, but pause for this multiple of the time that they take.
const PAUSE_TIMES: u32 = 25;
/// Time that the process gets to take changed shared listeners and addresses, before a summary says that it has.
const SHARED_CHANGE_TIME: Duration = Duration::from_secs(1);

impl Problems {
    /// Returns the child that looks for problems. It also runs in a peer without an API.
    pub(crate) fn child(&self) -> ChildSpec {
        ChildSpec::task("problems", self.clone(), |problems| async move {
            let handles = problems.handles();
            let folders_changed = Notify::new();
            tokio::join!(
                keep_searching(&problems, &folders_changed),
                folders::keep_checked(handles, &problems.closed_folders, &folders_changed),
                providers::keep_refreshed(handles),
            );
        })
    }
}

async fn keep_searching(problems: &Problems, folders_changed: &Notify) {
    let read_version = || shared_version(problems.handles().catalog.applied().desired());
    let mut last_version = read_version();
    loop {
        let version = read_version();
        if version != last_version {
            last_version.clone_from(&version);
            sleep(SHARED_CHANGE_TIME).await;
        }

        let quiet_interval = problems.handles().view.load().pass_interval() * QUIET_INTERVALS;
        let problems = problems.clone();
        match sys::spawn_blocking(move || search_and_publish(&problems, version)).await {
            // The folders are checked at the same tick, so their result would wait for a whole interval.
            Ok(pause) if pause == quiet_interval => tokio::select! {
                () = sys::sleep_until_tick(pause) => {}
                () = folders_changed.notified() => {}
            },
            Ok(pause) => sleep(pause).await,
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(_) => return,
        }
    }
}

/// Searches once, and returns the pause until the next search.
fn search_and_publish(problems: &Problems, shared_version: Option<String>) -> Duration {
    let began = sys::now();
    let handles = problems.handles();
    let interval = handles.view.load().pass_interval();

    let found = Arc::new(problems.search().own);
    // A peer that starts or stops lacks things for a moment.
    if found
        .iter()
        .any(|problem| matches!(problem.code, ProblemCode::Starting | ProblemCode::Draining))
    {
        return interval;
    }

    // The other peers need not hear of a problem that the next search no longer finds. The first summary waits for
    // that search, so that a restart ends no alert.
    let previous = handles.alerts.found_problems.swap(Arc::clone(&found));
    let previous: HashSet<String> = previous.iter().map(Problem::key).collect();
    let published = handles.state().report.summary.clone();
    let is_confirmed = |problem: &&Problem| previous.contains(&problem.key());
    let confirmed: Vec<Problem> = found.iter().filter(is_confirmed).cloned().collect();
    if published.is_none() && previous.is_empty() && !found.is_empty() {
        return interval;
    }

    let summary = summarize(handles, &confirmed, shared_version);
    if published.as_deref() != Some(&summary) {
        handles
            .context()
            .state
            .update(|state| state.report.summary = Some(Arc::new(summary)));
    }

    let quiet_interval = interval * QUIET_INTERVALS;
    if found.iter().all(|problem| problem.severity == Severity::Notice) {
        return quiet_interval;
    }
    // The other peers are waiting for the second search.
    if confirmed.len() < found.len() {
        return interval;
    }
    (sys::now().saturating_duration_since(began) * PAUSE_TIMES).clamp(interval, quiet_interval)
}

fn summarize(handles: &Handles, problems: &[Problem], shared_version: Option<String>) -> PeerSummary {
    let Some(status) = handles.settings.load_full() else {
        // An empty setup would tell the others that this peer serves nothing.
        return PeerSummary {
            setup: None,
            ..summarize_peer(ServingSetup::default(), problems)
        };
    };

    // Transient peers come and go, so their listeners and most of their problems do not concern the others. But one
    // with a broken key file would miss a rotation, and it rarely has an API that could say so.
    let settings = &status.settings;
    if settings.is_transient() {
        let mut lasting = problems.to_vec();
        lasting.retain(|problem| matches!(problem.code, ProblemCode::ReloadRejected | ProblemCode::ChildGivenUp));
        return PeerSummary {
            setup: settings.proxy.listeners.is_empty().then(ServingSetup::default),
            ..summarize_peer(ServingSetup::default(), &lasting)
        };
    }
    summarize_peer(describe_setup(handles, settings, shared_version), problems)
}

fn describe_setup(handles: &Handles, settings: &PeerSettings, shared_version: Option<String>) -> ServingSetup {
    let listeners = &settings.proxy.listeners;
    let summaries = listeners.iter().map(|listener| {
        let http = matches!(listener.protocol, Protocol::Http(_));
        ListenerSummary {
            name: listener.name.to_string(),
            address: listener.address,
            http,
            https: http && listener.may_have_scheme(Scheme::Https),
        }
    });

    // All peers know the shared folders from the catalog, and those of many sites would not fit into a summary.
    let applied = handles.catalog.applied();
    let mut shared_folders = HashSet::new();
    for item in applied.catalog.shared() {
        if item.kind == SharedKind::Files {
            shared_folders.insert(item.name.clone());
        }
    }

    let proxies = listeners
        .iter()
        .filter(|listener| matches!(listener.protocol, Protocol::Proxy(_)));
    let mut exit_pools: Vec<_> = proxies.map(|listener| listener.pool.clone()).collect();
    exit_pools.retain(|pool| !pool.is_none());

    ServingSetup {
        listeners: summaries.collect(),
        exit_pools,
        addresses: handles
            .addresses
            .list()
            .into_iter()
            .map(|(address, _)| address)
            .collect(),
        folders: folders::folders_of(listeners)
            .iter()
            .map(|folder| folder.name.to_string())
            .filter(|name| !shared_folders.contains(name))
            .collect(),
        shared_version,
    }
}
