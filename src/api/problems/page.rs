//! The list at the top of the overview: each problem with its beginning, the next step, and a link to the cause.

use evenkeel_control::problems::{Problem, ProblemCode, Severity};
use evenkeel_core::http_client::percent_encode;
use evenkeel_core::report::format_count;
use maud::{Markup, html};

use super::describe_extent;
use crate::api::dashboard::{TimeStyle, elapsed_time, link, time_element, with_code};

/// Number of cards that are visible without a click.
const CARDS_SHOWN: usize = 5;

/// A problem, and the others with the same cause.
pub(crate) struct ProblemCard<'p> {
    pub(crate) problem: &'p Problem,
    details: Vec<&'p Problem>,
}

/// Makes one card for each cause, in the order of the problems.
pub(crate) fn problem_cards(problems: &[Problem]) -> Vec<ProblemCard<'_>> {
    let mut cards: Vec<ProblemCard<'_>> = Vec::new();
    for problem in problems {
        if let Some(card) = cards.iter_mut().find(|card| card.problem.includes(problem)) {
            card.details.push(problem);
            continue;
        }

        let included = cards.extract_if(.., |card| problem.includes(card.problem));
        let details = included
            .flat_map(|card| [vec![card.problem], card.details].concat())
            .collect();
        cards.push(ProblemCard { problem, details });
    }
    cards
}

/// Shows the most severe cards, and folds the rest.
pub(crate) fn problem_list(cards: &[ProblemCard<'_>], now_ms: u64) -> Markup {
    let mut cards: Vec<&ProblemCard<'_>> = cards.iter().collect();
    cards.sort_by_key(|card| card.problem.severity);
    let (shown, folded) = cards.split_at(cards.len().min(CARDS_SHOWN));
    let folded_critical = folded.partition_point(|card| card.problem.severity == Severity::Critical);

    html! {
        @if !shown.is_empty() {
            ul.problems aria-label="Problems" { @for card in shown { (card_item(card, now_ms)) } }
        }
        @if !folded.is_empty() {
            details data-key="more-problems" {
                summary {
                    (format_count(folded.len(), "more problem"))
                    @if folded_critical > 0 { " (" (folded_critical) " critical)" }
                }
                ul.problems aria-label="More problems" { @for card in folded { (card_item(card, now_ms)) } }
            }
        }
    }
}

/// Shows one card. When the page refreshes, its script matches old and new elements by `data-key`, so that the focus
/// stays in place.
fn card_item(card: &ProblemCard<'_>, now_ms: u64) -> Markup {
    let problem = card.problem;
    let (class, symbol, word) = severity_class_symbol_word(problem.severity);
    let (path, title) = page_about_cause(problem);
    let extent = describe_extent(&problem.peers, &problem.unserved, problem.unserved_count());

    html! {
        li.(class) data-key=(problem.key()) {
            span.mark { span aria-hidden="true" { (symbol) } " " (word) }
            div {
                p { strong { (with_code(&problem.message)) } }
                @if !extent.is_empty() { p { (extent) } }
                p.quiet { (times(problem, now_ms)) (with_code(&problem.advice)) }
                @for detail in &card.details {
                    p data-key=(detail.key()) { (with_code(&detail.message)) }
                    @if !problem.advice.contains(&detail.advice) {
                        p.quiet { (with_code(&detail.advice)) }
                    }
                }
            }
            a href=(path) { (title) }
        }
    }
}

/// Says since when a problem lasts, when it ends, and since when an alert reports it.
fn times(problem: &Problem, now_ms: u64) -> Markup {
    html! {
        @if let Some(since_ms) = problem.since_ms { "For " (elapsed_time(since_ms, now_ms)) ". " }
        @if let Some(until_ms) = problem.until_ms {
            "Ends by itself at " (time_element(until_ms, TimeStyle::Full)) ". "
        }
        @if let Some(alert) = &problem.alert {
            (if alert.is_silenced { "Silenced alert for " } else { "Alert for " })
            (elapsed_time(alert.at_ms, now_ms)) ". "
        }
    }
}

fn severity_class_symbol_word(severity: Severity) -> (&'static str, &'static str, &'static str) {
    match severity {
        Severity::Critical => ("critical", "\u{2715}", "Critical"),
        Severity::Warning => ("warning", "!", "Warning"),
        Severity::Notice => ("notice", "i", "Notice"),
    }
}

/// Returns the path and the title of the page that shows the cause of a problem.
fn page_about_cause(problem: &Problem) -> (String, String) {
    let page = |path: &str, title: &str| (path.to_owned(), title.to_owned());
    let page_of_item =
        |path: &str, kind: &str, name: &str| (format!("{path}{}", percent_encode(name)), format!("{kind} {name}"));
    let is_about_nodes = matches!(
        problem.code,
        ProblemCode::NodesMissing | ProblemCode::NodesFull | ProblemCode::NodesDraining
    );

    let affected_names = problem.of.as_slice();
    match (problem.code, affected_names, &problem.pool, &problem.region) {
        (_, [node], ..) if is_about_nodes => page_of_item("/ui/nodes/", "Node", node),
        (ProblemCode::NodesMissing, _, Some(pool), Some(region)) => page(
            &link("/ui/nodes", &[("pool", pool.as_str()), ("region", region.as_str())]),
            "These nodes",
        ),
        (ProblemCode::PeersMissing, [peer], ..) => page_of_item("/ui/peers#peer-", "Peer", peer),
        (ProblemCode::CertificateLate | ProblemCode::CertificateExpired | ProblemCode::CertificateMissing, ..) => {
            page("/ui/certificates", "Certificates")
        }
        (ProblemCode::Maintenance, ..) => page_of_item("/ui/sites/", "Site", &problem.name),
        (ProblemCode::ServerDown | ProblemCode::NoSpareServer, ..) => page("/ui/failover#servers", "Servers"),
        (ProblemCode::Starting, ..) => page("/ui/nodes", "Nodes"),
        (ProblemCode::ListenerWithoutPool | ProblemCode::ListenerMissing, ..) => page("/ui/listeners", "Listeners"),
        (
            ProblemCode::CatalogWarning
            | ProblemCode::SecondWay
            | ProblemCode::IdleProtection
            | ProblemCode::LoginWithoutUsers,
            ..,
        ) => page("/ui/routes", "Routes"),
        (_, _, Some(pool), _) => page_of_item("/ui/pools/", "Pool", pool.as_str()),
        (_, _, None, Some(region)) => page_of_item("/ui/regions/", "Region", region.as_str()),
        (ProblemCode::Alert, ..) => page("/ui/events", "Events"),
        _ => page("/ui/peers", "Peers"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_with_one_cause_are_one_card() {
        use ProblemCode::*;
        for (problems, expected) in [
            (
                &[
                    (PoolWithoutUsableNodes, "web"),
                    (NodesMissing, "web"),
                    (NodesMissing, "api"),
                ][..],
                &[1, 0][..],
            ),
            (
                &[
                    (WriterWithoutPrimary, "db"),
                    (NodesMissing, "db"),
                    (PoolWithoutUsableNodes, "db"),
                ],
                &[2],
            ),
            (&[(NobodyLeads, ""), (PeersMissing, ""), (DiskFailing, "")], &[1, 0]),
            (&[(NodesFull, "web"), (PoolFull, "web")], &[1]),
            (&[(NodesMissing, "web"), (NodesDraining, "web")], &[0, 0]),
        ] {
            let problem = |&(code, pool): &(_, &str)| Problem {
                pool: pool.parse().ok(),
                ..Problem::new(code, "", "")
            };
            let problems: Vec<Problem> = problems.iter().map(problem).collect();
            let details: Vec<usize> = problem_cards(&problems).iter().map(|card| card.details.len()).collect();
            assert_eq!(details, expected, "{problems:?}");
        }
    }

    /// Returns the list for unrelated problems with these severities.
    fn list_with(severities: &[Severity]) -> String {
        let problem = |severity: &Severity| Problem {
            severity: *severity,
            ..Problem::new(ProblemCode::Alert, "", "")
        };
        let problems: Vec<Problem> = severities.iter().map(problem).collect();
        problem_list(&problem_cards(&problems), 0).into_string()
    }

    #[test]
    fn the_five_most_severe_problems_are_shown_and_the_rest_is_folded() {
        assert_eq!(list_with(&[]), "");
        assert!(!list_with(&[Severity::Warning; 5]).contains("<details"));
        assert!(list_with(&[Severity::Warning; 6]).contains("<summary>1 more problem</summary>"));

        let mut severities = vec![Severity::Notice, Severity::Warning];
        severities.extend([Severity::Critical; 6]);
        let list = list_with(&severities);
        let (shown, folded) = list.split_once("<details").unwrap();
        assert_eq!(shown.matches("Critical").count(), 5);
        assert_eq!(folded.matches("<li ").count(), 3);
        assert!(folded.contains("3 more problems (1 critical)"), "{folded}");
    }

    #[test]
    fn each_problem_has_a_key_and_a_link_to_its_cause() {
        for (code, [pool, region], of, key, path) in [
            (
                ProblemCode::NodesMissing,
                ["web", "eu"],
                &["a"][..],
                "nodes_missing:web:eu",
                "/ui/nodes/a",
            ),
            (
                ProblemCode::NodesMissing,
                ["web", "eu"],
                &["a", "b"],
                "nodes_missing:web:eu",
                "/ui/nodes?pool=web&region=eu",
            ),
            (
                ProblemCode::NodesDraining,
                ["web", ""],
                &["a", "b"],
                "nodes_draining:web",
                "/ui/pools/web",
            ),
            (
                ProblemCode::NodesExcluded,
                ["web", ""],
                &["a at 10.0.0.1:80"],
                "nodes_excluded:web",
                "/ui/pools/web",
            ),
            (
                ProblemCode::RegionFull,
                ["", "eu"],
                &[],
                "region_full:eu",
                "/ui/regions/eu",
            ),
            (
                ProblemCode::PeersMissing,
                ["", ""],
                &["fra-1"],
                "peers_missing",
                "/ui/peers#peer-fra-1",
            ),
            (
                ProblemCode::PeersMissing,
                ["", ""],
                &["fra-1", "waw-1"],
                "peers_missing",
                "/ui/peers",
            ),
            (ProblemCode::NobodyLeads, ["", ""], &[], "nobody_leads", "/ui/peers"),
        ] {
            let of = of.iter().map(ToString::to_string).collect();
            let problem = Problem {
                pool: pool.parse().ok(),
                region: region.parse().ok(),
                of,
                ..Problem::new(code, "", "")
            };
            assert_eq!(
                (problem.key().as_str(), page_about_cause(&problem).0.as_str()),
                (key, path)
            );
        }
    }
}
