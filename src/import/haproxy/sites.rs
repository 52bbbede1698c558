//! Splits the rules of frontends by host, and writes them as sites if all of them can be.

use std::collections::BTreeSet;

use super::HaproxyContext;
use super::frontend::Frontend;
use crate::findings::{Note, RequestGroup};
use crate::output::{ImportedSite, Rule, Value, When, remove_unreachable};

/// Maximum number of hosts times rules that are tried as sites.
const WORK_MAX: usize = 1_000_000;

/// Adds the sites for all HTTP frontends. Returns `None`, and adds nothing, if they need routes.
pub(super) fn add_sites(frontends: &[&Frontend<'_>], context: &mut HaproxyContext<'_, '_>) -> Option<()> {
    let is_plain = |frontend: &Frontend<'_>| frontend.listeners.iter().all(|(_, _, has_tls)| !has_tls);
    let (main, mut redirect_status) = match frontends {
        [only] => (only, None),
        [plain, main] | [main, plain] if is_plain(plain) && !is_plain(main) => {
            let redirect = plain
                .rules
                .iter()
                .find(|rule| rule.is_final())
                .filter(|rule| rule.when.is_always())?;
            (main, Some(redirect.https_redirect_status(None)?))
        }
        _ => return None,
    };
    if !frontends.iter().all(|frontend| frontend.is_standard) {
        return None;
    }

    let mut rules = main.rules.clone();
    let first_final = rules.iter().position(Rule::is_final)?;
    if rules[first_final].when == When::scheme(false) {
        redirect_status = Some(rules.remove(first_final).https_redirect_status(None)?);
    }
    let is_https = redirect_status.is_some() || main.listeners.iter().all(|(_, _, has_tls)| *has_tls);
    if is_https {
        rules = given(&rules, "scheme", "https");
    }

    let hosts = named_hosts(&rules);
    if hosts.iter().any(|host| host.contains('*')) || hosts.len() * rules.len() > WORK_MAX {
        return None;
    }

    let groups = group_hosts(hosts.iter().map(String::as_str).chain(["*"]), &rules)?;
    let has_no_backend =
        |rules: &[Rule]| matches!(rules, [only] if only.then.get("refuse") == Some(&Value::Number(503)));
    let (unused, used): (Vec<_>, Vec<_>) = groups
        .into_iter()
        .partition(|(hosts, rules)| *hosts == ["*"] && has_no_backend(rules));
    let sites = used
        .iter()
        .map(|(hosts, rules)| ImportedSite::new(&main.block.place, hosts, is_https, rules));
    let sites: Vec<ImportedSite> = sites
        .collect::<Option<_>>()
        .filter(|sites: &Vec<_>| !sites.is_empty())?;

    for (mut site, (site_hosts, _)) in sites.into_iter().zip(&used) {
        site.keep_redirect_status(redirect_status);
        context.report.requests = main.requests();
        context.report.requests.hosts.clone_from(site_hosts);
        site.report_differences(context.report);
        context.output.add_site(site);
    }
    if !unused.is_empty() {
        context.report.requests = RequestGroup::default();
        context.report.requests.other_than_hosts = hosts;
        context
            .report
            .add(Note::of_default("Unknown hosts get 404.").change("status", "*", 404));
    }
    Some(())
}

/// Returns the patterns for hosts that occur in conditions, in their order.
pub(super) fn named_hosts(rules: &[Rule]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let hosts = rules.iter().flat_map(|rule| rule.when.all_texts("host"));
    hosts.filter(|host| seen.insert(host.clone())).collect()
}

/// Returns the rules for the requests that have this value for a key.
pub(super) fn given(rules: &[Rule], key: &str, value: &str) -> Vec<Rule> {
    let mut rules = rules.to_vec();
    for rule in &mut rules {
        rule.when = rule.when.given(key, value);
    }
    remove_unreachable(&mut rules);
    rules
}

/// Returns the hosts that have the same rules, with those rules, which are all final.
fn group_hosts<'h>(hosts: impl Iterator<Item = &'h str>, rules: &[Rule]) -> Option<Vec<(Vec<String>, Vec<Rule>)>> {
    let mut groups: Vec<(Vec<String>, Vec<Rule>)> = Vec::new();
    for host in hosts {
        let mut own: Vec<Rule> = Vec::new();
        for rule in given(rules, "host", host).into_iter().rev() {
            if rule.is_final() {
                own.insert(0, rule);
            } else if !rule.when.is_always() || !own.iter_mut().all(|later| later.absorb(&rule)) {
                return None;
            }
        }

        let is_same = |other: &[Rule]| {
            other
                .iter()
                .map(|rule| (&rule.when, &rule.then))
                .eq(own.iter().map(|rule| (&rule.when, &rule.then)))
        };
        match groups.iter_mut().find(|(_, other)| is_same(other)) {
            Some((hosts, _)) => hosts.push(host.to_owned()),
            None => groups.push((vec![host.to_owned()], own)),
        }
    }
    Some(groups)
}
