//! Checks that the links in the documentation to files and headings of this repository are valid.

use std::fs;
use std::path::{Path, PathBuf};

/// Lists the link targets of a document, in order: `[text](target)` and `[name]: target`. Links in code do not count.
fn link_targets(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut in_fence = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_fence = !in_fence;
        }
        if in_fence {
            continue;
        }
        // Every other part is inline code.
        let prose: String = line.split('`').step_by(2).collect::<Vec<_>>().join(" ");
        let definition = prose
            .strip_prefix('[')
            .and_then(|rest| rest.split_once("]: "))
            .map(|(_, target)| target);
        let inline = prose
            .split("](")
            .skip(1)
            .filter_map(|rest| Some(rest.split_once(')')?.0));
        // A title may follow the target.
        found.extend(
            definition
                .into_iter()
                .chain(inline)
                .filter_map(|target| target.split_whitespace().next())
                .map(str::to_owned),
        );
    }
    found
}

/// Lists the broken links of the document `file`.
fn broken_links(file: &Path, text: &str) -> Vec<String> {
    let folder = file.parent().expect("a file has a folder");
    let check = |target: String| {
        let (path, heading) = target.split_once('#').unwrap_or((&target, ""));
        if path.contains("://") || path.starts_with("mailto:") {
            return None;
        }
        let linked = if path.is_empty() {
            file.to_owned()
        } else {
            folder.join(path)
        };
        if path.starts_with('/') || !linked.exists() {
            return Some(format!("{}: no such file: {target}", file.display()));
        }
        let is_document = linked.extension().is_some_and(|extension| extension == "md");
        let has_heading = |text: String| {
            text.lines()
                .any(|line| line.starts_with('#') && anchor(line) == heading)
        };
        let is_missing = is_document && !heading.is_empty() && !fs::read_to_string(linked).is_ok_and(has_heading);
        is_missing.then(|| format!("{}: no such heading: {target}", file.display()))
    };
    link_targets(text).into_iter().filter_map(check).collect()
}

/// Returns the anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

pub(crate) fn documents_below(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a folder of this repository") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            documents_below(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
}

#[test]
fn links_to_files_are_valid() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the crate is in a workspace");
    let mut documents = Vec::from(["README.md", "CHANGELOG.md", ".github/CONTRIBUTING.md"].map(|file| root.join(file)));
    documents_below(&root.join("docs"), &mut documents);
    let texts = documents
        .iter()
        .map(|file| (file, fs::read_to_string(file).expect("a document is text")));
    let mut links = 0;
    let mut broken = Vec::new();
    for (file, text) in texts {
        links += link_targets(&text).len();
        broken.extend(broken_links(file, &text));
    }
    assert!(links > 0, "no links were found");
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn links_are_found_outside_of_code() {
    let text = "See [a](one.md), [b](two/three.md#part \"title\") and ![c](four.png).\n[d]: five.md\n\
                `[code](no.md)` [e](#here) [f](https://example.com/x)\n```text\n[fenced](no.md)\n```\n[g](six)\n";
    let expected = [
        "one.md",
        "two/three.md#part",
        "four.png",
        "five.md",
        "#here",
        "https://example.com/x",
        "six",
    ];
    let mut sorted = link_targets(text);
    sorted.sort_unstable();
    let mut expected = expected.map(str::to_owned).to_vec();
    expected.sort_unstable();
    assert_eq!(sorted, expected);

    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    let good = "[a](Cargo.toml) [b](src/lib.rs#top) [c](..) [d](#x) [e](https://example.com/none)";
    assert_eq!(broken_links(&here, good), [""; 0]);
    assert_eq!(
        broken_links(
            &here,
            "[a](none.md) [b](/etc/passwd) [c](src/none.rs#top) [d](../README.md#none)"
        )
        .len(),
        4
    );
}
