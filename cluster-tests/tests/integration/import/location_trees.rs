//! Seeded random trees of locations. Each location tells the node its number, so a wrong choice is a difference.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::judge::{Judge, Probe};

const PIECES: [&str; 7] = ["a", "b", "ab", "a/", "b/", "/", ".js"];
const REGEXES: [&str; 8] = [r"\.js$", "^/a", "b$", "/b/", "^/(a|b)/a", "^/A", "a.*b", "^/[ab]+$"];
const DEPTH_MAX: usize = 2;

struct TreeWriter {
    rng: Rng,
    locations: usize,
    paths: BTreeSet<String>,
}

impl TreeWriter {
    fn longer_path(&mut self, path: &str) -> String {
        let pieces: String = (0..self.rng.usize(1..3))
            .map(|_| PIECES[self.rng.usize(..PIECES.len())])
            .collect();
        let mut longer = format!("{path}{pieces}");
        while longer.contains("//") {
            longer = longer.replace("//", "/");
        }
        longer
    }

    /// Returns the locations inside a prefix, or without one inside an expression.
    fn locations(&mut self, prefix: Option<&str>, depth: usize) -> String {
        let mut text = String::new();
        let mut taken = BTreeSet::new();
        for _ in 0..self.rng.usize(..[9, 4, 3][depth]) {
            let path = self.longer_path(prefix.unwrap_or("/"));
            let (head, inner) = match self.rng.usize(if prefix.is_some() { 0..7 } else { 5..7 }) {
                0 => (format!("= {path}"), None),
                1 => (format!("^~ {path}"), Some(Some(path.as_str()))),
                2..5 => (path.clone(), Some(Some(path.as_str()))),
                kind => (
                    format!(
                        "{} {}",
                        if kind == 5 { "~" } else { "~*" },
                        REGEXES[self.rng.usize(..REGEXES.len())]
                    ),
                    Some(None),
                ),
            };
            if !taken.insert(head.trim_start_matches("^~ ").to_owned()) {
                continue;
            }

            self.locations += 1;
            text += &format!("location {head} {{ {}", self.content());
            if let Some(inner) = inner.filter(|_| depth < DEPTH_MAX) {
                text += &self.locations(inner, depth + 1);
            }
            text += "}\n";
            self.paths.insert(path);
        }
        text
    }

    fn content(&mut self) -> String {
        let number = self.locations;
        let access = ["", "", "", "", "", "deny all;", "allow all;"][self.rng.usize(..7)];
        let header = if self.rng.bool() {
            format!("add_header X-Added-{number} yes;")
        } else {
            String::new()
        };
        let node = ["NODE_A", "NODE_B"][self.rng.usize(..2)];
        format!("{access} {header} proxy_set_header X-Location {number}; proxy_pass http://{node};\n")
    }
}

fn check_trees(seeds: std::ops::Range<u64>) {
    let mut servers = String::new();
    let mut probes = Vec::new();
    for seed in seeds {
        let mut writer = TreeWriter {
            rng: Rng::with_seed(seed),
            locations: 0,
            paths: BTreeSet::new(),
        };
        let host = format!("seed-{seed}.test");
        servers += &format!(
            "server {{ listen *:80; server_name {host};\n{}}}\n",
            writer.locations(Some("/"), 0)
        );

        for path in writer.paths.clone() {
            let near_misses = [
                writer.longer_path(&path),
                format!("{path}.js"),
                path[..path.len() - 1].to_owned(),
                path.to_uppercase(),
            ];
            let targets = near_misses
                .into_iter()
                .chain([path])
                .filter(|target| !target.is_empty() && !target.ends_with("/."));
            probes.extend(targets.map(|target| Probe::get(80, &host, &target)));
        }
    }

    let judge = Judge::start(&format!("events {{}} http {{ {servers} }}"));
    let tally = judge.compare(&probes);
    // About half of the requests reach a node. The others are denied, or have no location.
    assert!(
        tally.same > 20 * tally.announced && 3 * tally.forwarded > probes.len(),
        "{tally:?}"
    );
}

#[test]
#[ignore = "system: needs nginx"]
fn routes_choose_the_same_location_as_nginx() {
    check_trees(0..40);
}

#[test]
#[ignore = "soak: needs nginx, and compares 2,000 trees"]
fn soak_routes_choose_the_same_location_in_many_trees() {
    for first in (40..2_040).step_by(40) {
        check_trees(first..first + 40);
    }
}
