//! Finds listeners whose pool is not in the catalog. They reject requests that no route handles, so the log and the API
//! report them.
//!
//! Finds pools that name a TLS profile which this peer's settings file does not have. This peer does not use their
//! nodes, because it must neither connect without TLS nor trust other certificates instead. The log and the API report
//! these pools.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::model::{ListenerName, PoolName, TlsName};
use evenkeel_core::sys;
use evenkeel_core::tls::{NodeTls, NodeTlsCell};
use evenkeel_core::view::{View, ViewCell};

use super::bound_listeners::{BoundListener, BoundListeners};
use super::handles::Handles;

impl Handles {
    /// Returns the listeners of this peer whose pool is not in the catalog.
    pub fn listeners_without_pool(&self, view: &View) -> Vec<BoundListener> {
        find_without_pool(&self.listeners.now(), view).cloned().collect()
    }
}

fn find_without_pool<'l>(listeners: &'l [BoundListener], view: &'l View) -> impl Iterator<Item = &'l BoundListener> {
    listeners
        .iter()
        .filter(|listener| !listener.pool.is_none() && view.pool(&listener.pool).is_none())
}

/// Returns the child that logs when a listener loses its pool, and when the pool is back.
pub(super) fn missing_pools_child(listeners: BoundListeners, view: ViewCell) -> ChildSpec {
    ChildSpec::task(
        "listener-pools",
        (listeners, view),
        |(mut listeners, view)| async move {
            let mut catalogs = view.catalogs();
            let mut reported = BTreeSet::<ListenerName>::new();
            loop {
                catalogs.borrow_and_update();
                let bound = listeners.now();
                let without: BTreeSet<_> = find_without_pool(&bound, &view.load())
                    .map(|listener| listener.name.clone())
                    .collect();

                for BoundListener { name, pool, .. } in bound.iter() {
                    let was_missing = reported.contains(name);
                    let is_missing = without.contains(name);
                    match (was_missing, is_missing) {
                        (false, true) => tracing::warn!(
                            listener = %name,
                            %pool,
                            "The pool of this listener is not in the catalog, so requests that no route handles are \
                                rejected. Add it with `evenkeel apply`, or start a program that registers in it."
                        ),
                        (true, false) => {
                            tracing::info!(listener = %name, %pool, "The catalog has the pool of this listener now");
                        }
                        (true, true) | (false, false) => {}
                    }
                }
                reported = without;

                tokio::select! {
                    () = next_change(&mut catalogs) => {}
                    () = listeners.changed() => {}
                }
            }
        },
    )
}

/// Interval at which the TLS profiles of the settings file are checked. Changes of the catalog are checked at once.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

impl Handles {
    /// Returns the pools whose TLS profile is missing, each with the name of the profile.
    pub fn pools_without_profile(&self, view: &View) -> BTreeMap<PoolName, TlsName> {
        find_without_profile(&self.tls.load(), view)
    }
}

fn find_without_profile(tls: &NodeTls, view: &View) -> BTreeMap<PoolName, TlsName> {
    let pools = view
        .pools()
        .filter_map(|pool| Some((&pool.settings().name, pool.settings().tls.as_ref()?)));
    let missing = pools.filter(|(_, profile)| !tls.has(profile));
    missing.map(|(pool, profile)| (pool.clone(), profile.clone())).collect()
}

/// Returns the child that logs when the TLS profile of a pool is missing, and when it is available again.
pub(super) fn missing_profiles_child(tls: NodeTlsCell, view: ViewCell) -> ChildSpec {
    ChildSpec::task("node-tls", (tls, view), |(tls, view)| async move {
        let mut catalogs = view.catalogs();
        let mut reported = BTreeMap::new();
        loop {
            catalogs.borrow_and_update();
            let without = find_without_profile(&tls.load(), &view.load());

            for (pool, profile) in &without {
                if reported.get(pool) != Some(profile) {
                    tracing::warn!(
                        %pool,
                        tls = %profile,
                        "This peer does not use the nodes of the pool, because its settings file has no [[tls]] \
                            with the name in the pool"
                    );
                }
            }
            for (pool, profile) in reported.iter().filter(|(pool, _)| !without.contains_key(*pool)) {
                tracing::info!(%pool, tls = %profile, "This peer uses the nodes of the pool again");
            }
            reported = without;

            tokio::select! {
                () = next_change(&mut catalogs) => {}
                () = sys::sleep_until_tick(LOOK_INTERVAL) => {}
            }
        }
    })
}
