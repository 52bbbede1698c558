//! Checks that no source file uses more than [`ITEMS_MAX`] items of other modules of this project. A file that needs
//! more usually has a second job, which belongs in a file of its own.
//!
//! Counts types, functions, constants and macros that are imported or written with their path. The variants of an enum
//! and the functions of a type count as the type. Items that a file only re-exports do not count.

use std::collections::BTreeSet;

use super::language::{SourceFile, assert_none, source_files};
use super::layering::{Token, module_of, tokens_of};

const ITEMS_MAX: usize = 30;

/// First names of paths to the crates of this project. `self` and `super` are replaced by `crate`.
const CRATES: [&str; 7] =
    ["crate", "evenkeel", "evenkeel_cluster", "evenkeel_driver", "evenkeel_control", "evenkeel_core", "evenkeel_proxy"];

/// An import: `use path as name`.
pub(super) struct Import {
    /// The path, split at `::`.
    pub(super) path: Vec<String>,
    /// The name in the importing file; `*` for all items of a module.
    pub(super) name: String,
    pub(super) is_reexport: bool,
}

/// The names and paths that a file contains.
#[derive(Default)]
pub(super) struct References {
    /// The module of the file.
    pub(super) module: Vec<String>,
    /// The modules that it declares: with `mod x;`, and with `mod x { ... }`.
    pub(super) child_modules: BTreeSet<String>,
    inline_modules: BTreeSet<String>,
    pub(super) imports: Vec<Import>,
    /// Paths outside of imports, such as `crate::sys::now` or `PoolName::new`.
    pub(super) paths: Vec<Vec<String>>,
    /// Single names outside of imports.
    pub(super) names: BTreeSet<String>,
}

impl References {
    /// Finds all references in a file. `file` is its path below `src/`.
    pub(super) fn find(file: &str, text: &str) -> Self {
        let in_crate =
            ["cluster/", "control/", "core/", "driver/", "proxy/"].iter().find_map(|folder| file.strip_prefix(folder));
        let module = module_of(in_crate.unwrap_or(file));
        let mut references = Self { module: module.clone(), ..Self::default() };
        let tokens = tokens_of(text);
        // The module at the current position, and the brace depths at which its inline modules end.
        let (mut scope, mut depth, mut ends) = (module, 0_usize, Vec::new());
        let mut at = 0;
        while at < tokens.len() {
            let [word, next, second] = [at, at + 1, at + 2].map(|at| word_at(&tokens, at));
            let before = at.checked_sub(1).map_or("", |at| word_at(&tokens, at));
            at = match word {
                "mod" if second == ";" => {
                    references.child_modules.insert(next.to_owned());
                    at + 3
                }
                "mod" if second == "{" => {
                    references.inline_modules.insert(next.to_owned());
                    scope.push(next.to_owned());
                    depth += 1;
                    ends.push(depth);
                    at + 3
                }
                "{" => {
                    depth += 1;
                    at + 1
                }
                "}" => {
                    if ends.pop_if(|end| *end == depth).is_some() {
                        scope.pop();
                    }
                    depth = depth.saturating_sub(1);
                    at + 1
                }
                // `use<'a>` is a bound.
                "use" if next != "<" => {
                    let is_reexport = matches!(before, "pub" | ")");
                    references.read_import(&tokens, at + 1, &[], is_reexport, &scope)
                }
                first if next == "::" && is_name(first) && before != "::" => {
                    let mut path = vec![first.to_owned()];
                    let mut end = at + 1;
                    while word_at(&tokens, end) == "::" && is_name(word_at(&tokens, end + 1)) {
                        path.push(word_at(&tokens, end + 1).to_owned());
                        end += 2;
                    }
                    references.paths.push(from_root(path, &scope));
                    end
                }
                other => {
                    if is_name(other) {
                        references.names.insert(other.to_owned());
                    }
                    at + 1
                }
            };
        }
        references
    }

    /// Reads the imports of a `use` declaration that begin with `prefix`. Returns the position after them.
    fn read_import(
        &mut self,
        tokens: &[Token<'_>],
        mut at: usize,
        prefix: &[String],
        is_reexport: bool,
        scope: &[String],
    ) -> usize {
        let mut path = prefix.to_vec();
        loop {
            match word_at(tokens, at) {
                "{" => {
                    at += 1;
                    while at < tokens.len() && word_at(tokens, at) != "}" {
                        at = self.read_import(tokens, at, &path, is_reexport, scope);
                        at += usize::from(word_at(tokens, at) == ",");
                    }
                    return at + 1;
                }
                // `module::{self}` imports the module.
                "self" if !path.is_empty() => {}
                name => path.push(name.to_owned()),
            }
            at += 1;
            if word_at(tokens, at) != "::" {
                break;
            }
            at += 1;
        }
        let mut name = path.last().cloned().unwrap_or_default();
        if word_at(tokens, at) == "as" {
            name = word_at(tokens, at + 1).to_owned();
            at += 2;
        }
        self.imports.push(Import { path: from_root(path, scope), name, is_reexport });
        at
    }

    /// Returns the items of other modules, with their paths.
    fn items(&self) -> BTreeSet<String> {
        let paths = self.imports.iter().map(|import| &import.path).chain(&self.paths);
        let prefixes: BTreeSet<&String> = paths.filter(|path| path.len() > 1).filter_map(|path| path.first()).collect();
        // If an imported name is the start of a path, it is a module, or the path counts.
        let is_item = |import: &&Import| {
            !prefixes.contains(&import.name) && (!import.is_reexport || self.names.contains(&import.name))
        };
        let imported = self.imports.iter().filter(is_item).map(|import| &import.path);
        let written = self.paths.iter().filter(|path| path.len() > 1);
        imported.chain(written).filter_map(|path| self.foreign_item(path)).collect()
    }

    /// Returns the item that a path leads to; `None` if it belongs to this file or to another project.
    fn foreign_item(&self, path: &[String]) -> Option<String> {
        let mut path = self.resolve(path)?;
        let is_type = |name: &String| name.starts_with(char::is_uppercase);
        if let Some(at) = path.iter().position(is_type) {
            path.truncate(at + 1);
        }
        let is_own = match path.strip_prefix(&self.module[..]) {
            Some([_]) => true,
            Some([module, ..]) => self.inline_modules.contains(module),
            _ => false,
        };
        (!is_own && !path.is_empty()).then(|| path.join("::"))
    }

    /// Returns the path from the root of its crate; `None` if the path does not lead to a module of this project.
    fn resolve(&self, path: &[String]) -> Option<Vec<String>> {
        let (first, rest) = path.split_first()?;
        if CRATES.contains(&first.as_str()) {
            return Some(rest.to_vec());
        }
        if self.child_modules.contains(first) {
            return Some([&self.module[..], path].concat());
        }
        let import = self.imports.iter().find(|import| import.name == *first && import.path.first() != Some(first))?;
        self.resolve(&[&import.path[..], rest].concat())
    }
}

fn word_at<'t>(tokens: &[Token<'t>], at: usize) -> &'t str {
    tokens.get(at).map_or("", |token| token.word)
}

fn is_name(word: &str) -> bool {
    word.starts_with(|first: char| first.is_alphabetic() || first == '_')
}

/// Replaces `self` and `super` at the start of a path by the path of the module `scope`.
fn from_root(path: Vec<String>, scope: &[String]) -> Vec<String> {
    let relative = path.iter().take_while(|name| matches!(name.as_str(), "self" | "super")).count();
    if relative == 0 {
        return path;
    }
    let above = path[..relative].iter().filter(|name| *name == "super").count();
    let module = &scope[..scope.len().saturating_sub(above)];
    [&["crate".to_owned()][..], module, &path[relative..]].concat()
}

#[test]
fn no_file_uses_too_many_items_of_other_modules() {
    let mut faults = Vec::new();
    let mut total = 0;
    for SourceFile { path, text } in source_files() {
        let items = References::find(&path, &text).items();
        let count = items.len();
        total += count;
        if count > ITEMS_MAX {
            let names = items.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            faults.push(format!(
                "{path}: uses {count} items of other modules, and at most {ITEMS_MAX} are allowed; move one of its \
                 jobs to a file of its own: {names}"
            ));
        }
        let globs = items.iter().filter(|item| item.ends_with('*'));
        faults.extend(globs.map(|glob| format!("{path}: imports {glob}; name the items that it uses")));
    }
    assert!(total > 5_000, "only {total} items were found");
    assert_none(&faults);
}

#[test]
fn items_of_other_modules_are_found() {
    for (file, text, expected) in [
        ("a/b.rs", "use crate::a::{c::{D, self}, e}; fn f() { e::g(); c::h::<D>() }", "a::c::D a::c::h a::e::g"),
        ("a/b.rs", "use super::c::f; use super::super::x::Y as Z;", "a::c::f x::Y"),
        ("a/b.rs", "fn f(x: crate::x::Y) -> super::Z { crate::x::g(x) }", "a::Z x::Y x::g"),
        ("a/b.rs", "use crate::x::{Y, Z}; fn f() { Y::new(Z::A, Z::B) }", "x::Y x::Z"),
        ("a/b.rs", "use crate::x::Y::{A, B};", "x::Y"),
        ("a/b.rs", "use crate::x::*;", "x::*"),
        ("a/b.rs", "use crate::x; use x::Y;", "x::Y"),
        ("a/b.rs", "const A: usize = crate::x::LENGTH_MAX; use crate::x::LENGTH_MAX;", "x::LENGTH_MAX"),
        ("a/mod.rs", "mod b; mod c; pub use b::B; use c::C; fn f(x: C) { b::g(x) }", "a::b::g a::c::C"),
        ("a/mod.rs", "mod b; pub(crate) use b::B; fn f(x: B) {}", "a::b::B"),
        ("a/b.rs", "mod c { use super::*; use super::super::D; fn f() { super::g() } } fn h() { c::f() }", "a::D"),
        ("core/a/b.rs", "use crate::x::Y; fn f() -> super::Z {}", "a::Z x::Y"),
        ("proxy/a.rs", "use evenkeel_core::x::Y; use super::z::Z; use crate::z::Z as Same;", "x::Y z::Z"),
    ] {
        let items: Vec<String> = References::find(file, text).items().into_iter().collect();
        assert_eq!(items.join(" "), expected, "{file}\n{text}");
    }
}

#[test]
fn own_items_and_those_of_other_projects_do_not_count() {
    for text in [
        "use std::fmt::{self, Display}; use serde::Serialize; fn f() -> fmt::Result { std::iter::once(1) }",
        "struct S; enum E { A } impl S { fn f() { E::A; Self::g(); self::h(); crate::a::b::h() } }",
        "fn f() { Vec::<u8>::new(); \"1\".parse::<u8>() }",
        "fn f<'a>() -> impl Sized + use<'a> {}",
        "/// [`crate::x::Y`]\nfn f() {} // crate::x::Z",
        "pub use crate::x::Y; pub(super) use crate::x::*;",
    ] {
        assert_eq!(References::find("a/b.rs", text).items(), BTreeSet::new(), "{text}");
    }
}
