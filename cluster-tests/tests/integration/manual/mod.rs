//! Tests of the manual: its settings are valid, it leads to every page and example, and its first steps work.

mod examples;
mod installation;
mod readme;
mod settings_file;

use std::fs;
use std::path::{Path, PathBuf};

use cluster_tests::example::Example;
use cluster_tests::node::NodeProcess;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;
use serde_json::Value;

use crate::links::documents_below;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const CATALOG_SECTIONS: [&str; 10] = [
    "shared",
    "site",
    "pool",
    "region",
    "server",
    "route",
    "failover",
    "alerts",
    "acme",
    "certificate",
];

/// Errors of settings that are correct, but refer to a file on the reader's machine or to another part of the page.
const EXPECTED_ERRORS: [&str; 4] = [
    "there is no such file",
    "there is no such pool",
    "there is no such folder",
    "neither a listener nor a pool",
];

/// Returns each page of the manual with its text.
fn pages() -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    documents_below(&Path::new(SOURCE).join("docs/manual"), &mut files);
    files
        .into_iter()
        .map(|file| (file.clone(), fs::read_to_string(file).expect("a page is text")))
        .collect()
}

fn toml_blocks(page: &str) -> impl Iterator<Item = &str> {
    page.split("```toml\n")
        .skip(1)
        .filter_map(|rest| Some(rest.split_once("```")?.0))
        .filter(|block| !block.starts_with("# Cargo.toml"))
}

#[test]
fn each_block_of_settings_is_valid_and_names_its_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("block.toml");
    let (mut blocks, mut faults) = (0, Vec::new());
    for (page, text) in pages() {
        for block in toml_blocks(&text) {
            blocks += 1;
            let sections = block
                .lines()
                .filter_map(|line| line.strip_prefix('[')?.trim_start_matches('[').split([']', '.']).next());
            for section in sections {
                let name = if CATALOG_SECTIONS.contains(&section) {
                    "# catalog.toml"
                } else {
                    "# evenkeel.toml"
                };
                if !block.starts_with(name) {
                    faults.push(format!(
                        "{}: [{section}] belongs in a block that begins with {name}",
                        page.display()
                    ));
                }
            }
            fs::write(&file, block).unwrap();
            let result: Value =
                serde_json::from_str(&evenkeel(&["check", "--json", file.to_str().unwrap()], &[]).out).unwrap();
            let is_expected = |fault: &&Value| {
                EXPECTED_ERRORS
                    .iter()
                    .any(|text| fault["wrong"].to_string().contains(text))
            };
            let unexpected = result["faults"]
                .as_array()
                .unwrap()
                .iter()
                .filter(|fault| !is_expected(fault));
            faults.extend(unexpected.map(|fault| format!("{}: {fault}", page.display())));
        }
    }
    assert!(
        blocks > 50 && faults.is_empty(),
        "{blocks} blocks:\n{}",
        faults.join("\n")
    );
}

#[test]
fn the_manual_links_to_every_page_and_example() {
    let pages = pages();
    let index = fs::read_to_string(Path::new(SOURCE).join("docs/manual/README.md")).unwrap();
    for name in pages
        .iter()
        .filter_map(|(file, _)| file.file_name()?.to_str())
        .filter(|name| *name != "README.md")
    {
        assert!(index.contains(&format!("]({name})")), "{name} is not in the index");
    }
    for name in Example::names() {
        assert!(
            pages
                .iter()
                .any(|(_, text)| text.contains(&format!("deploy/examples/{name})"))),
            "no page links to {name}"
        );
    }
}

#[test]
fn the_two_files_of_the_first_page_serve_two_sites() {
    let page = fs::read_to_string(Path::new(SOURCE).join("docs/manual/start.md")).unwrap();
    let text_of = |name: &str| {
        toml_blocks(&page)
            .filter(|block| block.starts_with(name))
            .collect::<String>()
    };
    let [shop, wiki] = ["shop", "wiki"].map(NodeProcess::start);
    let catalog = text_of("# catalog.toml").replace("\"10.0.1.10:8000\", ", "");
    let catalog = catalog
        .replace("10.0.1.11:8000", &shop.address().to_string())
        .replace("10.0.1.20:8000", &wiki.address().to_string());
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("catalog.toml");
    fs::write(&file, catalog).unwrap();
    let file = file.to_str().unwrap();
    let checked = evenkeel(&["check", file], &[]).out;
    assert!(
        checked.starts_with(&format!("{file} is a valid catalog: pools 2, nodes 2, routes 2\n")),
        "{checked}"
    );

    let peer = Peer::start_file(
        &text_of("# evenkeel.toml")
            .replace("0.0.0.0:80", "127.0.0.1:0")
            .replace("0.0.0.0:443", "127.0.0.1:0"),
        &[
            ("EVENKEEL_API_LISTEN", "127.0.0.1:0"),
            ("RUNTIME_DIRECTORY", folder.path().to_str().unwrap()),
        ],
    );
    let node_for = |host: &str| {
        let response =
            RawClient::connect(peer.listener("web")).request(format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"));
        response.unwrap().field("node").map(str::to_owned)
    };
    assert_eq!(node_for("shop.example.com"), None);
    // As with sudo.
    let socket = format!("unix:{}/commands.sock", folder.path().display());
    let applied = evenkeel(&["apply", "--yes", file], &[("EVENKEEL_API", &socket)]);
    assert!(
        applied.status.success() && !applied.out.contains("warning"),
        "{applied:?}"
    );
    for (host, node) in [("shop.example.com", "shop"), ("wiki.example.com", "wiki")] {
        wait_until("a response of the site", || node_for(host).as_deref() == Some(node));
    }
}
