//! Checks that no folder of `src/` has more than a quarter of the code. Tests, comments and blank lines do not count.

use std::collections::BTreeMap;

use crate::language::{SourceFile, assert_none, source_files};

const SHARE_MAX_PERCENT: usize = 25;

/// Returns the lines of a file, except those of items with `#[cfg(test)]`.
pub(super) fn lines_outside_tests(text: &str) -> Vec<&str> {
    let (mut lines, mut kept) = (text.lines().map(str::trim), Vec::new());
    while let Some(line) = lines.next() {
        if line != "#[cfg(test)]" {
            kept.push(line);
            continue;
        }
        let mut depth = 0;
        for line in lines.by_ref().skip_while(|line| line.starts_with("#[") || line.starts_with("//")) {
            depth = (depth + line.matches(['{', '(']).count()).saturating_sub(line.matches(['}', ')']).count());
            if depth == 0 {
                break;
            }
        }
    }
    kept
}

/// Describes each direct subfolder of `src/` that has too much of the code.
fn large_folders(files: &[SourceFile]) -> Vec<String> {
    let (mut total, mut folders) = (0, BTreeMap::<&str, usize>::new());
    for SourceFile { path, text } in files {
        let lines = lines_outside_tests(text).iter().filter(|line| !line.is_empty() && !line.starts_with("//")).count();
        total += lines;
        if let Some((folder, _)) = path.split_once('/') {
            *folders.entry(folder).or_default() += lines;
        }
    }
    let large = folders.into_iter().filter(|(_, lines)| lines * 100 > total * SHARE_MAX_PERCENT);
    large.map(|(folder, lines)| format!("src/{folder}/ has {lines} of {total} lines of code; split it")).collect()
}

#[test]
fn no_folder_has_more_than_a_quarter_of_the_code() {
    let files = source_files();
    assert!(files.len() > 300, "src/ was not found");
    assert_none(&large_folders(&files));
}

#[test]
fn large_folders_are_found() {
    let one_line = "fn f() {}";
    for (text, expected) in [
        ("", None),
        ("//! A comment.\n\n    /// Another one.", None),
        ("#[cfg(test)]\n#[test]\nfn g(\n    x: u8,\n) {\n    f()\n}", None),
        ("fn g() {}", Some("src/a/ has 2 of 5 lines of code; split it")),
        ("#[cfg(test)]\nmod tests;\nfn g() {}", Some("src/a/ has 2 of 5 lines of code; split it")),
    ] {
        let others = ["a/mod.rs", "b/mod.rs", "c/mod.rs", "lib.rs"].map(|path| (path, one_line));
        let files = others.into_iter().chain([("a/deep/x.rs", text)]);
        let files: Vec<_> = files.map(|(path, text)| SourceFile { path: path.into(), text: text.into() }).collect();
        assert_eq!(large_folders(&files), Vec::from_iter(expected), "{text}");
    }
}
