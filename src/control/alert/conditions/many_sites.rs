//! Keeps one cause that breaks many sites from raising alerts for the pool of each.

use std::collections::BTreeSet;

use evenkeel_core::model::{Alert, AlertCondition, AlertSubject, Pool, PoolName, ProblemCode};

use super::lasting_problems::{OUTAGE_LASTS_MAX, active_alerts};
use super::{AlertInputs, ObservedCondition};

/// If more pools of sites fail at the same time, they are taken to have one cause, and get no alerts of their own.
const SEPARATE_OUTAGES_MAX: usize = 20;

/// The subject of the alert about the errors of many sites.
const COMBINED_ERRORS: AlertSubject = AlertSubject {
    condition: AlertCondition::Errors,
    pool: None,
    region: None,
};

/// Returns true if a pool was made for a site, and has the receivers of the cluster.
fn may_share_alerts(pool: &Pool) -> bool {
    pool.site.is_some() && pool.alerts.is_none()
}

/// Raises no alerts for the single pools if those of many sites fail. The alert of their problem names all sites.
pub(super) fn hold_back_mass_outage(
    inputs: &AlertInputs<'_>,
    failing_pools: &BTreeSet<&str>,
    observed: &mut [ObservedCondition],
) {
    let is_pool_down = |observed: &&ObservedCondition| observed.subject.condition == AlertCondition::PoolDown;
    let down = observed
        .iter()
        .filter(is_pool_down)
        .filter_map(|observed| observed.subject.pool.as_ref());
    let mut failing = failing_pools.clone();
    failing.extend(down.map(PoolName::as_str));
    if failing.is_empty() {
        return;
    }

    let pools = inputs.catalog.pools().iter().filter(|pool| may_share_alerts(pool));
    let of_sites: BTreeSet<&str> = pools
        .map(|pool| pool.name.as_str())
        .filter(|name| failing.contains(name))
        .collect();

    // The last pools to recover must not raise alerts either.
    let is_mass_alert = |alert: &Alert| {
        alert.subject.condition == AlertCondition::Problem(ProblemCode::PoolWithoutUsableNodes)
            && alert.count as usize > SEPARATE_OUTAGES_MAX
    };
    let is_mass_outage = of_sites.len() > SEPARATE_OUTAGES_MAX || active_alerts(inputs).any(is_mass_alert);
    // Until a peer reports an outage, nothing would take the place of the alerts.
    if !is_mass_outage || failing_pools.is_empty() {
        return;
    }

    for observed in observed {
        if observed
            .subject
            .pool
            .as_ref()
            .is_some_and(|pool| of_sites.contains(pool.as_str()))
        {
            observed.is_over = false;
        }
    }
}

/// Replaces the alerts about the errors of many sites with one that lists their pools.
pub(super) fn combine_errors(inputs: &AlertInputs<'_>, observed: &mut Vec<ObservedCondition>) {
    let Some(report) = inputs.cluster_report else { return };
    let is_of_site = |name: &PoolName| {
        inputs
            .view
            .pool(name)
            .is_some_and(|pool| may_share_alerts(pool.settings()))
    };
    let with_errors = report
        .pools
        .iter()
        .filter(|(name, traffic)| traffic.regions.values().any(|traffic| traffic.errors > 0) && is_of_site(name));
    let is_combined = active_alerts(inputs).any(|alert| alert.subject == COMBINED_ERRORS);
    if !is_combined && with_errors.count() <= SEPARATE_OUTAGES_MAX {
        return;
    }

    let mut separate = Vec::new();
    let mut pools = BTreeSet::new();
    for condition in observed.iter_mut() {
        if condition.is_over
            && condition.subject.condition == AlertCondition::Errors
            && let Some(pool) = &condition.subject.pool
            && is_of_site(pool)
        {
            // Quiet sites reach the limit later than busy ones, which wait for them.
            condition.lasts = condition.lasts.max(OUTAGE_LASTS_MAX);
            pools.insert(pool.to_string());
            separate.push(condition);
        }
    }
    if !is_combined && pools.len() <= SEPARATE_OUTAGES_MAX {
        return;
    }

    for condition in separate {
        condition.is_over = false;
    }
    for affected in pools {
        observed.push(ObservedCondition {
            subject: COMBINED_ERRORS,
            affected,
            value: None,
            is_over: true,
            lasts: OUTAGE_LASTS_MAX,
        });
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Catalog, RegionName};
    use evenkeel_core::report::Traffic;
    use evenkeel_core::sys;

    use super::*;
    use crate::alert::conditions::evaluate_conditions;
    use crate::alert::conditions::tests::{first_view_of, with_inputs};
    use crate::alert::traffic::ClusterReport;

    #[test]
    fn the_errors_of_many_sites_are_one_alert() {
        for (sites, alerts) in [(20, 20), (21, 1), (1_000, 1)] {
            let mut report = ClusterReport::default();
            let mut pools = Vec::new();
            for number in 0..sites {
                let name = format!("site-{number}.example");
                let pool = Pool {
                    site: Some(name.parse().unwrap()),
                    ..Pool::new(name.parse().unwrap())
                };
                let traffic = report.pools.entry(pool.name.clone()).or_default();
                traffic
                    .regions
                    .insert(RegionName::default(), Traffic { tries: 9, errors: 9 });
                pools.push(pool);
            }
            let now = sys::now();
            let catalog = Catalog::new(pools).unwrap();

            let observed = with_inputs(
                &first_view_of(&catalog, now),
                &catalog,
                &report,
                now,
                evaluate_conditions,
            );

            let over_limit = observed.iter().filter(|observed| observed.is_over);
            let subjects: BTreeSet<_> = over_limit.map(|observed| &observed.subject).collect();
            assert_eq!(subjects.len(), alerts, "{sites} sites");
        }
    }
}
