//! Checks that no circle of imports has more than [`FILES_MAX`] files.
//!
//! A file depends on the file that defines an item which it imports or writes with its path. Re-exports are followed to
//! the definition. `mod x;`, re-exports themselves and test code are not dependencies. A circle is a set of files that
//! all depend on each other, directly or not. Cargo allows no circles between crates, so other crates are ignored.

use std::collections::{BTreeMap, BTreeSet};

use super::imports::{Import, References};
use crate::language::{SourceFile, assert_none, source_files};

const FILES_MAX: usize = 5;

/// Maps each file to the files that it depends on.
type Dependencies<'f> = BTreeMap<&'f str, BTreeSet<&'f str>>;

/// A source file as a module of its crate.
struct Module<'f> {
    file: &'f str,
    /// The folder of its crate below `src/`; empty for the program.
    crate_folder: &'f str,
    references: References,
}

/// All modules, by the folder of their crate and their path in it.
struct Modules<'f>(BTreeMap<(&'f str, Vec<String>), Module<'f>>);

impl<'f> Modules<'f> {
    fn new(files: &'f [SourceFile]) -> Self {
        let crate_folders: Vec<&str> = files.iter().filter_map(|file| file.path.strip_suffix("/lib.rs")).collect();
        // `main.rs` is a crate of its own, which no other file can import.
        let modules = files.iter().filter(|file| file.path != "main.rs").map(|SourceFile { path, text }| {
            let crate_folder = path.split('/').next().filter(|folder| crate_folders.contains(folder)).unwrap_or("");
            let references = References::find(path, &lines_outside_tests(text).join("\n"));
            ((crate_folder, references.module.clone()), Module { file: path, crate_folder, references })
        });
        Self(modules.collect())
    }

    fn dependencies(&self) -> Dependencies<'f> {
        let used_files = |module: &Module<'f>| {
            let References { imports, paths, names, .. } = &module.references;
            let is_used = |import: &&Import| !import.is_reexport || names.contains(&import.name);
            let paths = imports.iter().filter(is_used).map(|import| &import.path).chain(paths);
            paths.filter_map(|path| self.definition(module, path)).filter(|file| *file != module.file).collect()
        };
        self.0.values().map(|module| (module.file, used_files(module))).collect()
    }

    /// Returns the file that defines the item at `path`, as written in `module`. Returns `None` for a module and for an
    /// item of another crate.
    fn definition(&self, module: &Module<'f>, path: &[String]) -> Option<&'f str> {
        let (first, rest) = path.split_first()?;
        if first == "crate" {
            return self.member(self.0.get(&(module.crate_folder, Vec::new()))?, rest);
        }
        let References { child_modules, imports, .. } = &module.references;
        let is_known = child_modules.contains(first)
            || imports.iter().any(|import| import.name == *first && import.path.first() != Some(first));
        if is_known { self.member(module, path) } else { None }
    }

    /// Returns the file that defines the item at `path` below `module`.
    fn member(&self, module: &Module<'f>, path: &[String]) -> Option<&'f str> {
        let (first, rest) = path.split_first()?;
        let references = &module.references;
        let import = references.imports.iter().find(|import| import.name == *first);
        // A module and a function may have the same name. Only the module has members.
        if references.child_modules.contains(first) && (import.is_none() || !rest.is_empty()) {
            let child = [&references.module[..], &path[..1]].concat();
            return self.member(self.0.get(&(module.crate_folder, child))?, rest);
        }
        match import {
            Some(import) if import.path.len() > 1 || import.path[0] != *first => {
                self.definition(module, &[&import.path[..], rest].concat())
            }
            _ => Some(module.file),
        }
    }
}

/// Returns `start` and all files that it depends on, directly or not.
fn reachable<'f>(dependencies: &Dependencies<'f>, start: &'f str) -> BTreeSet<&'f str> {
    let (mut found, mut pending) = (BTreeSet::from([start]), vec![start]);
    while let Some(file) = pending.pop() {
        pending.extend(dependencies[file].iter().filter(|used| found.insert(used)));
    }
    found
}

/// Returns the circles that have more than `files_max` files.
fn circles<'f>(dependencies: &Dependencies<'f>, files_max: usize) -> BTreeSet<Vec<&'f str>> {
    let reached: Dependencies<'f> = dependencies.keys().map(|file| (*file, reachable(dependencies, file))).collect();
    let circle_with = |file: &str| reached[file].iter().copied().filter(|used| reached[used].contains(file)).collect();
    dependencies.keys().map(|file| circle_with(file)).filter(|circle: &Vec<_>| circle.len() > files_max).collect()
}

/// Returns the lines of a file, except those of items with `#[cfg(test)]`.
fn lines_outside_tests(text: &str) -> Vec<&str> {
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

#[test]
fn no_circle_of_imports_has_more_than_five_files() {
    let files = source_files();
    let dependencies = Modules::new(&files).dependencies();
    let total: usize = dependencies.values().map(BTreeSet::len).sum();
    assert!(total > 2_000, "only {total} dependencies were found");
    let describe = |circle: Vec<&str>| {
        let mut text = format!("{} files import each other; move what they share to a file below them:", circle.len());
        for file in &circle {
            let used: Vec<&str> = dependencies[file].iter().copied().filter(|used| circle.contains(used)).collect();
            text += &format!("\n  {file} uses {}", used.join(", "));
        }
        text
    };
    assert_none(&circles(&dependencies, FILES_MAX).into_iter().map(describe).collect::<Vec<_>>());
}

#[test]
fn circles_are_found() {
    // In each case, `a/b.rs` uses `a/c.rs`.
    for (parent, child, expected) in [
        ("", "use super::b::B;", "a/b.rs a/c.rs"),
        ("", "fn f() { crate::a::b::g() }", "a/b.rs a/c.rs"),
        ("", "use super::b; fn f() { b::g() }", "a/b.rs a/c.rs"),
        ("pub use b::B as Renamed;", "use super::Renamed;", "a/b.rs a/c.rs"),
        ("pub use b::b;", "use super::b;", "a/b.rs a/c.rs"),
        ("struct A(b::B);", "use super::A;", "a/b.rs a/c.rs a/mod.rs"),
        ("pub use b::B; struct A(B);", "use super::A;", "a/b.rs a/c.rs a/mod.rs"),
        ("pub use b::B; struct A;", "use super::A;", ""),
        ("", "pub use super::b::B;", ""),
        ("", "use other::a::b::B; // super::b::B", ""),
        ("", "#[cfg(test)]\nuse super::b::B;", ""),
    ] {
        let parent = format!("mod b; mod c; {parent}");
        let files = [("lib.rs", "mod a;"), ("a/mod.rs", &parent), ("a/b.rs", "use super::c::C;"), ("a/c.rs", child)];
        let files = files.map(|(path, text)| SourceFile { path: path.into(), text: text.into() });
        let dependencies = Modules::new(&files).dependencies();
        let found = Vec::from_iter(circles(&dependencies, 1)).concat();
        assert_eq!(found.join(" "), expected, "{parent}\n{child}");
        assert!(circles(&dependencies, found.len().max(1)).is_empty());
    }
}
