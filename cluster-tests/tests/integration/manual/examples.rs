//! Runs the examples of the manual, as a reader does who has installed the package.
//!
//! Each section of a page starts from the two files of the package. Its settings are added to the file that their first
//! line names, and its `evenkeel` commands run. Other commands change the machine; `packages/debian.rs` has those.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Mutex;
use std::thread;

use cluster_tests::network::Network;
use cluster_tests::node::{Behavior, TestNode};

use super::installation::Installation;
use super::pages;
use super::{SOURCE, toml_blocks};

/// The sections that continue with the files of the section before, each with its page.
const CONTINUING: [(&str, &str); 11] = [
    ("changes.md", "Undo a change"),
    ("changes.md", "Take a node out for maintenance"),
    ("failover.md", "Move a node yourself, or exclude a server"),
    ("nodes.md", "Check the health of nodes"),
    ("nodes.md", "Why is a node down?"),
    ("regions.md", "Shift traffic away for maintenance"),
    ("speed-tests.md", "Compare regions"),
    ("speed-tests.md", "Look at the history"),
    ("start.md", "Serve the shop"),
    ("start.md", "Add a second site"),
    ("vpn-exits.md", "Rules by domain"),
];

/// The pages whose examples need nothing but the files of the package. The others also need the pool `web`, which the
/// first example of `routes.md` has.
const WITH_SITES_ONLY: [&str; 7] = [
    "start.md",
    "cache.md",
    "cluster.md",
    "cluster-changes.md",
    "sites.md",
    "https.md",
    "login.md",
];

/// The beginnings of commands that are not run, each with the reason.
const NOT_RUN: [(&str, &str); 13] = [
    ("evenkeel addresses allow", "it changes the service; `packages/` has it"),
    ("evenkeel deploy", "it needs machines with an app; `every_day/` has it"),
    (
        "evenkeel restore",
        "it needs the backup of another cluster; `packages/three_machines.rs` has it",
    ),
    (
        "evenkeel context",
        "it needs a token as its input; `shared_tokens.rs` has it",
    ),
    ("evenkeel edit", "it needs an editor; `catalog_edits.rs` has it"),
    (
        "evenkeel import",
        "it needs the files of another program; `import/` has it",
    ),
    ("evenkeel leave", "it restarts the peer; `membership/` has it"),
    ("evenkeel certificates check", "it needs an authority and public names"),
    ("evenkeel electors forget", "it needs machines that are lost"),
    ("evenkeel register", "it runs on another machine, until its app ends"),
    ("evenkeel restart", "the new process would outlive the test"),
    ("evenkeel retire", "it needs a further machine; `machines/` has it"),
    ("evenkeel top", "it needs a terminal"),
];

/// The commands that print a section, which the reader adds to the settings.
const PRINTING_SETTINGS: [&str; 3] = ["evenkeel token ", "evenkeel passwd", "evenkeel dashboard-setup"];
/// The commands that ask before they change something.
const ASKING: [&str; 2] = ["evenkeel apply", "evenkeel catalog rollback"];

/// One thing that a reader does.
#[derive(Debug)]
enum Step {
    Add(String),
    Run(String),
}

/// Returns the steps in a section of a page.
fn steps(section: &str) -> Vec<Step> {
    let steps_of_block = |block: &str| match block.split_once('\n') {
        Some(("toml", example)) if !example.starts_with("# Cargo.toml") => vec![Step::Add(example.to_owned())],
        Some(("console", lines)) => lines
            .replace("\\\n", "")
            .lines()
            .filter_map(command)
            .map(Step::Run)
            .collect(),
        _ => Vec::new(),
    };
    section
        .split("```")
        .skip(1)
        .step_by(2)
        .flat_map(steps_of_block)
        .collect()
}

/// Returns the `evenkeel` command in a line of a terminal, without a comment or a pipe after it.
fn command(line: &str) -> Option<String> {
    let line = line
        .trim_start()
        .strip_prefix("$ ")?
        .trim_start_matches("sudo ")
        .trim_start_matches("-u evenkeel ");
    let line = line.split(" #").next()?.split('|').next()?.trim_end();
    let is_run = line.starts_with("evenkeel ") && !NOT_RUN.iter().any(|(start, _)| line.starts_with(start));
    let consent = if ASKING.iter().any(|start| line.starts_with(start)) {
        " --yes"
    } else {
        ""
    };
    is_run.then(|| format!("{line}{consent}"))
}

fn follow(installation: &mut Installation<'_>, steps: &[Step]) -> Result<(), String> {
    for step in steps {
        match step {
            Step::Add(example) => installation.add(example),
            Step::Run(line) if PRINTING_SETTINGS.iter().any(|start| line.starts_with(start)) => {
                let printed = installation.run(line)?;
                installation.add(&printed);
            }
            Step::Run(line) => {
                installation.activate()?;
                installation.wait_for_checks();
                installation.run(line)?;
            }
        }
    }
    installation.activate()
}

/// Follows the sections of a page. Returns the number of steps, and the sections that have failed.
fn follow_page(network: &Network, page: &str, text: &str) -> (usize, Vec<String>) {
    let routes = fs::read_to_string(Path::new(SOURCE).join("docs/manual/routes.md")).expect("a page");
    let install = || {
        let mut installation = Installation::new(network);
        toml_blocks(&routes)
            .take(if WITH_SITES_ONLY.contains(&page) { 0 } else { 1 })
            .for_each(|block| installation.add(block));
        installation
    };
    let (mut installation, mut count, mut faults) = (install(), 0, Vec::new());
    for section in text.split("\n## ") {
        let (title, steps) = (section.lines().next().unwrap_or_default(), steps(section));
        if steps.is_empty() {
            continue;
        }
        if !CONTINUING.contains(&(page, title)) {
            installation = install();
        }
        count += steps.len();
        faults.extend(
            follow(&mut installation, &steps)
                .err()
                .map(|error| format!("{page}, \"{title}\": {error}")),
        );
    }
    (count, faults)
}

/// Gives the first machine the addresses that examples use, and starts a server that is all of their HTTP nodes.
fn start_nodes(network: &Network) -> [TestNode; 2] {
    // Peers find their own address by the default route, which leads nowhere here.
    (0..3).for_each(|machine| drop(network.host(machine).ip("route add default via 10.77.0.254")));
    let first = network.host(0);
    first.ip("route add local 10.0.0.0/16 dev lo");
    first.ip("address add 203.0.113.10/32 dev lo");
    // The network of floating addresses includes the address for which a peer looks up that route.
    first.ip("address add 192.0.2.2/24 dev wire");
    first.ip("route add 192.0.2.1 via 10.77.0.254");
    let nodes = first.within(|| {
        [3_000, 8_000].map(|port| TestNode::start_at("node", SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))))
    });

    // The file of speed-tests.md.
    for node in &nodes {
        node.set_behavior("/1MB.bin", Behavior::of_target("/bytes/1000000"));
    }
    nodes
}

#[test]
#[ignore = "system: needs root"]
fn each_example_starts_with_the_files_of_the_package_and_its_commands_succeed() {
    let networks = [(); 3].map(|()| Network::of(3));
    let pages = Mutex::new(pages());
    let follow_pages = |network: &Network| {
        let _nodes = start_nodes(network);
        let next = || pages.lock().unwrap().pop();
        let results = std::iter::from_fn(next)
            .map(|(file, text)| follow_page(network, &file.file_name().unwrap().to_string_lossy(), &text));
        results.collect::<Vec<_>>()
    };
    let (counts, faults): (Vec<usize>, Vec<Vec<String>>) = thread::scope(|scope| {
        let threads: Vec<_> = networks
            .iter()
            .map(|network| scope.spawn(|| follow_pages(network)))
            .collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("each peer starts"))
            .unzip()
    });
    let (count, faults) = (counts.iter().sum::<usize>(), faults.concat());
    assert!(
        count > 120 && faults.is_empty(),
        "{count} steps:\n{}",
        faults.join("\n")
    );
}
