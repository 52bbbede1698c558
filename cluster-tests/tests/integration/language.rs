//! Source code that a newcomer understands: the names in `src/` without its tests.

use std::fs;
use std::path::{Path, PathBuf};

/// Ends of the paths of files that only tests use.
const TEST_FILES: [&str; 9] = [
    "tests.rs",
    "released.rs",
    "fuzzing.rs",
    "test_suite.rs",
    "simulation.rs",
    "test_cluster.rs",
    "transcripts.rs",
    "fence/samples.rs",
    "monitor/cluster.rs",
];

/// A source file without its unit tests.
pub(super) struct SourceFile {
    /// Its path below `src/`.
    pub(super) path: String,
    pub(super) text: String,
}

impl SourceFile {
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(index, line)| (index + 1, line))
    }
}

/// Reads all source files except those of tests.
pub(super) fn source_files() -> Vec<SourceFile> {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src");
    let (mut folders, mut files) = (vec![src.clone()], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder of source code") {
            let path: PathBuf = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push(path);
            }
        }
    }
    files.sort();
    let files = files.into_iter().map(|file| {
        let path = file.strip_prefix(&src).expect("a file below src/").to_string_lossy().into_owned();
        let text = fs::read_to_string(&file).expect("source code is text");
        SourceFile { path, text: without_tests(&text).to_owned() }
    });
    let is_test = |path: &str| {
        TEST_FILES.iter().any(|end| path.ends_with(end))
            || ["tests/", "testing/", "model_check/", "released/"].iter().any(|folder| path.contains(folder))
    };
    files.filter(|file| !is_test(&file.path)).collect()
}

/// Returns the text before the unit tests, which are in a block at the end of a file.
fn without_tests(text: &str) -> &str {
    let attributes = ["\n#[cfg(test)]\n", "\n#[cfg(any(test, fuzzing))]\n"];
    let blocks = attributes.iter().flat_map(|attribute| {
        let is_block = |line: &str| line.contains("mod ") && line.ends_with('{');
        let places = text.match_indices(attribute).map(|(at, _)| at);
        places.filter(move |at| text[at + attribute.len()..].lines().next().is_some_and(is_block))
    });
    &text[..blocks.min().unwrap_or(text.len())]
}

#[track_caller]
pub(super) fn assert_none(faults: &[String]) {
    assert!(faults.is_empty(), "{} places:\n{}", faults.len(), faults.join("\n"));
}

#[test]
fn names_of_errors_end_in_error() {
    let mut errors = 0;
    let mut faults = Vec::new();
    for file in source_files() {
        let mut derives_error = false;
        for (number, line) in file.lines() {
            derives_error |= line.starts_with("#[derive(") && line.contains("thiserror::Error");
            let mut words = line.split_whitespace().skip_while(|word| word.starts_with("pub"));
            let is_type = !line.starts_with([' ', '/']) && matches!(words.next(), Some("struct" | "enum" | "trait"));
            let Some(name) = words.next().filter(|_| is_type) else { continue };
            let name = name.split(|character: char| !character.is_alphanumeric()).next().unwrap_or(name).to_owned();
            if derives_error && !name.ends_with("Error") {
                faults.push(format!("{}:{number}: the name of the error {name} does not end in Error", file.path));
            }
            errors += usize::from(derives_error);
            derives_error = false;
        }
    }
    assert_none(&faults);
    assert!(errors > 0, "no error type was found");
}
