//! Finds the imports and paths in a source file.

use std::collections::BTreeSet;

use super::{Token, module_of, tokens_of};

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
    /// The modules that it declares with `mod x;`.
    pub(super) child_modules: BTreeSet<String>,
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
