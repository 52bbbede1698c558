//! Checks the rules for imports in `docs/internals/layout.md`: modules import only lower layers, never another folder
//! of the same layer, and only supervision uses ractor.
//!
//! Reads the paths in `src/` as text: `crate::x`, `crate::{x, y}`, `evenkeel_core::x`, and `super::super` if it leaves
//! its folder. Ignores comments and strings. Unit tests follow the same rules.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The modules of all crates by layer. A module may import lower layers and its own folder.
const LAYERS: &[(u8, &[&str])] = &[
    (TOP, &["cli"]),
    (16, &["embed", "process"]),
    (15, &["start"]),
    (14, &["api"]),
    (13, &["config"]),
    (12, &["peer", "signals"]),
    (PARTS, &["proxy"]),
    (10, &["speed_test"]),
    (9, &["containers"]),
    (8, &["failover", "health", "history"]),
    (
        7,
        &[
            "carry",
            "drains",
            "problems",
            "rebalance",
            "saved",
            "shared_entries",
            "view_part",
        ],
    ),
    (
        CLUSTER,
        &[
            "catalog",
            "context",
            "election",
            "gossip",
            "guard",
            "part",
            "state",
            "supervise",
        ],
    ),
    (5, &["driver", "import", "link"]),
    (4, &["login", "probe", "readiness", "view"]),
    (3, &["balance", "http_client", "rate_limit", "report", "route"]),
    (2, &["geo", "keys", "peer_trunk", "sys", "telemetry", "tls", "wire"]),
    (1, &["model"]),
    (0, &["settings"]),
];

/// The layer of the files in the root of a crate, such as `lib.rs` and `main.rs`.
const TOP: u8 = 17;

/// The layer of every folder of `src/control/` that is not in [`LAYERS`], so that a new part needs no entry there.
const PARTS: u8 = 11;

/// The only layer whose modules may import each other: its parts read the state, which has a value of each of them.
const CLUSTER: u8 = 6;

/// The files in the root of a crate that may import every folder.
const TOP_FILES: &[&str] = &["fuzzing.rs", "lib.rs", "main.rs", "schema.rs"];

/// Folders with pure logic, which use no async runtime except in `part.rs` and `part/`.
const RUNTIME_FREE: &[&str] = &[
    "balance",
    "catalog",
    "config",
    "election",
    "failover",
    "model",
    "problems",
    "rate_limit",
    "report",
    "route",
    "settings",
    "view",
    "wire",
];

/// Other files in these folders that may use the runtime, because they wait for a part.
const RUNTIME_ALLOWED: &[&str] = &[
    "catalog/file.rs",
    "catalog/handle/mod.rs",
    "catalog/handle/electors.rs",
    "catalog/handle/leader_calls.rs",
    "catalog/handle/versions.rs",
    "election/founding.rs",
    "failover/handle.rs",
    "failover/effect_runner.rs",
    "view/cell.rs",
];

/// The only files that may use ractor.
const ACTORS: &[&str] = &["api/server/actor.rs", "supervise/mod.rs", "supervise/task.rs"];

fn layer_of(folder: &str) -> Option<u8> {
    let listed = LAYERS
        .iter()
        .find(|(_, folders)| folders.contains(&folder))
        .map(|(layer, _)| *layer);
    let control = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/control");
    listed.or_else(|| control.join(folder).is_dir().then_some(PARTS))
}

/// Lists the violations in a file. `file` is its path below `src/`.
fn violations_of(file: &str, text: &str) -> Vec<String> {
    let folder = match file.split_once('/') {
        Some((folder, _)) => folder,
        None if TOP_FILES.contains(&file) => "",
        None if layer_of(file.trim_end_matches(".rs")).is_some() => file.trim_end_matches(".rs"),
        None => {
            return vec![format!(
                "src/{file}: only {} lie outside of a folder",
                TOP_FILES.join(", ")
            )];
        }
    };
    let Some(layer) = (if folder.is_empty() { Some(TOP) } else { layer_of(folder) }) else {
        return vec![format!("src/{file}: {folder}/ has no layer; it is not in the table")];
    };

    let tokens = tokens_of(text);
    let mut violations = Vec::new();
    for import in imports_of(&module_of(file), &tokens) {
        let Import { line, target } = import;
        if target == folder {
            continue;
        }
        match layer_of(&target) {
            Some(lower) if lower < layer || folder.is_empty() || (lower, layer) == (CLUSTER, CLUSTER) => {}
            Some(same) if same == layer => {
                violations.push(format!(
                    "src/{file}:{line}: {folder}/ names its sibling {target}/, both of layer {layer}"
                ));
            }
            Some(upper) => {
                violations.push(format!(
                    "src/{file}:{line}: {folder}/ of layer {layer} names {target}/ of layer {upper}"
                ));
            }
            // An item of lib.rs itself, or a module of `driver/`, `import/` or `proxy/`, which are crates of their own.
            None if layer == TOP || matches!(folder, "driver" | "import" | "proxy") => {}
            None => {
                violations.push(format!(
                    "src/{file}:{line}: {folder}/ of layer {layer} names crate::{target}, of the top"
                ));
            }
        }
    }

    let name = file.rsplit('/').next().unwrap_or(file);
    for Token { line, word } in &tokens {
        if *word == "ractor" && !ACTORS.contains(&file) {
            violations.push(format!(
                "src/{file}:{line}: names ractor, which is for supervision; implement `Part` instead"
            ));
        }
        let is_edge = name == "part.rs" || file.contains("/part/") || RUNTIME_ALLOWED.contains(&file);
        if *word == "tokio" && !is_edge && RUNTIME_FREE.contains(&folder) {
            violations.push(format!(
                "src/{file}:{line}: names tokio, and {folder}/ decides without a runtime"
            ));
        }
    }
    violations
}

/// Returns the module path of a file: `["balance", "node_activity"]` for `balance/node_activity.rs`, and `["balance"]`
/// for `balance/mod.rs`.
fn module_of(file: &str) -> Vec<String> {
    let mut module: Vec<String> = file.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    if module
        .last()
        .is_some_and(|last| matches!(last.as_str(), "mod" | "lib" | "main"))
    {
        module.pop();
    }
    module
}

/// A path through the root of the crate, with the first name after the root.
#[derive(Debug, Eq, PartialEq)]
struct Import {
    line: usize,
    target: String,
}

fn imports_of(file: &[String], tokens: &[Token<'_>]) -> Vec<Import> {
    let mut imports = Vec::new();
    // The open inline modules, each with the brace depth at which it closes.
    let mut inline: Vec<usize> = Vec::new();
    let mut depth = 0_usize;
    let word = |at: usize| tokens.get(at).map_or("", |token| token.word);
    let mut at = 0;
    while at < tokens.len() {
        match word(at) {
            "{" => depth += 1,
            "}" => {
                depth = depth.saturating_sub(1);
                inline.retain(|&closes| closes < depth + 1);
            }
            "mod" if word(at + 2) == "{" => {
                depth += 1;
                inline.push(depth);
                at += 3;
                continue;
            }
            "evenkeel_core" | "evenkeel_cluster" | "evenkeel_control" if word(at + 1) == "::" => {
                imports.extend(first_names(tokens, at + 2));
            }
            name @ ("evenkeel_driver" | "evenkeel_import" | "evenkeel_proxy") => {
                imports.push(Import {
                    line: tokens[at].line,
                    target: name.replace("evenkeel_", ""),
                });
            }
            // The start of a path, unless `::` precedes it.
            start @ ("crate" | "super" | "self") if word(at + 1) == "::" && (at == 0 || word(at - 1) != "::") => {
                let mut above = match start {
                    "crate" => 0,
                    "super" => (file.len() + inline.len()).saturating_sub(1),
                    _ => file.len() + inline.len(),
                };
                at += 2;
                while word(at) == "super" && word(at + 1) == "::" {
                    above = above.saturating_sub(1);
                    at += 2;
                }
                if above == 0 {
                    imports.extend(first_names(tokens, at));
                }
                // Do not skip the next token: it may be a brace, which must be counted.
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    imports
}

/// Returns the names directly after a `::`: one name, or the first name of each path in `{...}`.
fn first_names(tokens: &[Token<'_>], at: usize) -> Vec<Import> {
    let import = |token: &Token<'_>| Import {
        line: token.line,
        target: token.word.to_owned(),
    };
    match tokens.get(at) {
        Some(token) if token.word == "{" => {
            let mut words = Vec::new();
            let mut depth = 0_usize;
            let mut first = false;
            for token in &tokens[at..] {
                match token.word {
                    "{" => {
                        depth += 1;
                        first = depth == 1;
                    }
                    "}" if depth == 1 => break,
                    "}" => depth -= 1,
                    "," => first = depth == 1,
                    _ if first => {
                        words.push(import(token));
                        first = false;
                    }
                    _ => {}
                }
            }
            words
        }
        Some(token) => vec![import(token)],
        None => Vec::new(),
    }
}

/// A word or a punctuation mark.
#[derive(Clone, Copy, Debug)]
struct Token<'t> {
    line: usize,
    word: &'t str,
}

/// Splits code into words, `::` and single punctuation marks, without comments and strings.
fn tokens_of(text: &str) -> Vec<Token<'_>> {
    let bytes = text.as_bytes();
    let is_word = |at: usize| {
        bytes
            .get(at)
            .is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_' || *b >= 0x80)
    };
    let mut tokens = Vec::new();
    let mut line = 1;
    let mut at = 0;
    while at < bytes.len() {
        let rest = &text[at..];
        let end = if rest.starts_with("//") {
            at + rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            at + comment_length(rest)
        } else if let Some(length) = b"\"'brc".contains(&bytes[at]).then(|| literal_length(rest)).flatten() {
            at + length
        } else if is_word(at) {
            let end = (at..bytes.len()).find(|&at| !is_word(at)).unwrap_or(bytes.len());
            // `r#type` is the word `type`.
            if &text[at..end] == "r" && bytes.get(end) == Some(&b'#') {
                at = end + 1;
                continue;
            }
            tokens.push(Token {
                line,
                word: &text[at..end],
            });
            end
        } else if rest.starts_with("::") {
            tokens.push(Token { line, word: "::" });
            at + 2
        } else {
            if !bytes[at].is_ascii_whitespace() {
                tokens.push(Token {
                    line,
                    word: &text[at..=at],
                });
            }
            at + 1
        };
        line += text[at..end].bytes().filter(|b| *b == b'\n').count();
        at = end;
    }
    tokens
}

/// Returns the length of a block comment, including nested ones.
fn comment_length(text: &str) -> usize {
    let mut depth = 0_usize;
    let mut at = 0;
    while at < text.len() {
        if text.as_bytes()[at..].starts_with(b"/*") {
            depth += 1;
            at += 2;
        } else if text.as_bytes()[at..].starts_with(b"*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                return at;
            }
        } else {
            at += 1;
        }
    }
    text.len()
}

/// Returns the length of the string or character literal at the start of `text`, if there is one.
fn literal_length(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let prefix = ["br", "cr", "r", "b", "c", ""].into_iter().find(|prefix| {
        let after = text.strip_prefix(prefix).unwrap_or_default();
        let raw = prefix.ends_with('r');
        after.starts_with('"') || (raw && after.trim_start_matches('#').starts_with('"') && after.starts_with('#'))
    });
    if let Some(prefix) = prefix {
        let body = &text[prefix.len()..];
        let hashes = body.len() - body.trim_start_matches('#').len();
        let start = prefix.len() + hashes + 1;
        if prefix.ends_with('r') {
            let close = format!("\"{}", "#".repeat(hashes));
            return Some(
                text[start..]
                    .find(&close)
                    .map_or(text.len(), |at| start + at + close.len()),
            );
        }
        return Some(end_of_literal(bytes, start, b'"'));
    }
    let quote = if text.starts_with("b'") { 1 } else { 0 };
    if bytes.get(quote) != Some(&b'\'') {
        return None;
    }
    // `'a'` is a character, and `'a` is a lifetime.
    let inner = text[quote + 1..].chars().next()?;
    let is_character = inner == '\\' || text[quote + 1 + inner.len_utf8()..].starts_with('\'');
    is_character.then(|| end_of_literal(bytes, quote + 1, b'\''))
}

/// Returns the position after the closing quote, and skips escaped characters.
fn end_of_literal(bytes: &[u8], start: usize, quote: u8) -> usize {
    let mut at = start;
    while at < bytes.len() {
        match bytes[at] {
            b'\\' => at += 2,
            b if b == quote => return at + 1,
            _ => at += 1,
        }
    }
    bytes.len()
}

fn rust_files(folder: &Path, found: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            rust_files(&path, found)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    Ok(())
}

#[test]
fn modules_import_only_lower_layers() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src");
    let mut files = Vec::new();
    rust_files(&src, &mut files).unwrap();
    assert!(files.len() > 20, "src/ was not found");
    let mut imports = 0;
    let mut violations = Vec::new();
    for path in files {
        let file = path.strip_prefix(&src).unwrap().to_str().unwrap().replace('\\', "/");
        if file.starts_with("testing/") {
            continue;
        }
        // All crates have the same layers.
        let in_crate = ["cluster/", "control/", "core/"]
            .iter()
            .find_map(|folder| file.strip_prefix(folder));
        let file = in_crate.unwrap_or(&file).to_owned();
        let text = fs::read_to_string(&path).unwrap();
        imports += imports_of(&module_of(&file), &tokens_of(&text)).len();
        violations.extend(violations_of(&file, &text));
    }
    assert!(imports > 20, "too few imports were found");
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

#[test]
fn imports_of_higher_and_sibling_modules_are_found() {
    for (file, text, violation) in [
        (
            "balance/node_activity.rs",
            "use crate::peer::Handles;",
            "src/balance/node_activity.rs:1: balance/ of layer 3 names peer/ of layer 12",
        ),
        (
            "alert/notifier.rs",
            "\nuse evenkeel_proxy::Counts;",
            "src/alert/notifier.rs:2: alert/ names its sibling proxy/, both of layer 11",
        ),
        (
            "view/mod.rs",
            "use crate::{\n    model::{Pool, Node},\n    probe::tcp,\n};",
            "src/view/mod.rs:3: view/ names its sibling probe/, both of layer 4",
        ),
        (
            "model/id.rs",
            "use crate::{self as root};",
            "src/model/id.rs:1: model/ of layer 1 names crate::self, of the top",
        ),
        (
            "health/part.rs",
            "use evenkeel_core::sys;\nuse evenkeel_control::{failover, problems};",
            "src/health/part.rs:2: health/ names its sibling failover/, both of layer 8",
        ),
        (
            "model/id.rs",
            "use crate::*;",
            "src/model/id.rs:1: model/ of layer 1 names crate::*, of the top",
        ),
        (
            "model/id.rs",
            "fn f() { let _ = crate::Peer; }",
            "src/model/id.rs:1: model/ of layer 1 names crate::Peer, of the top",
        ),
        (
            "model/id.rs",
            "use super::super::sys::now;",
            "src/model/id.rs:1: model/ of layer 1 names sys/ of layer 2",
        ),
        (
            "model/mod.rs",
            "use super::sys::now;",
            "src/model/mod.rs:1: model/ of layer 1 names sys/ of layer 2",
        ),
        (
            "model/mod.rs",
            "pub(super) use self::super::sys;",
            "src/model/mod.rs:1: model/ of layer 1 names sys/ of layer 2",
        ),
        (
            "model/id.rs",
            "mod tests {\n    use super::super::super::sys;\n}",
            "src/model/id.rs:2: model/ of layer 1 names sys/ of layer 2",
        ),
        (
            "model/id.rs",
            "mod a { fn f() {} }\nuse super::super::tls;",
            "src/model/id.rs:2: model/ of layer 1 names tls/ of layer 2",
        ),
        (
            "proxy/http/exchange.rs",
            "use super::super::super::api::X;",
            "src/proxy/http/exchange.rs:1: proxy/ of layer 11 names api/ of layer 14",
        ),
        (
            "tls/mod.rs",
            "fn f(now: fn() -> crate::sys::Dice) {}",
            "src/tls/mod.rs:1: tls/ names its sibling sys/, both of layer 2",
        ),
        (
            "tls/mod.rs",
            "macro_rules! m { () => { $crate::api::f() } }",
            "src/tls/mod.rs:1: tls/ of layer 2 names api/ of layer 14",
        ),
        (
            "model/id.rs",
            "const Q: char = '\"'; use crate::tls;",
            "src/model/id.rs:1: model/ of layer 1 names tls/ of layer 2",
        ),
        (
            "model/id.rs",
            "fn f<'a>(x: &'a str) {} use crate::tls;",
            "src/model/id.rs:1: model/ of layer 1 names tls/ of layer 2",
        ),
    ] {
        assert_eq!(violations_of(file, text), [violation], "{file}\n{text}");
    }
}

#[test]
fn imports_of_lower_layers_and_the_same_folder_are_allowed() {
    for (file, text) in [
        (
            "peer/mod.rs",
            "use crate::{proxy, health::Actor, model::{Node, Pool}}; use crate::peer::supervise;",
        ),
        (
            "proxy/http/exchange.rs",
            "use super::super::counts; use super::codec; use crate::proxy::Counts;",
        ),
        (
            "balance/node_activity.rs",
            "mod tests { use super::super::hash; use super::*; }",
        ),
        ("lib.rs", "pub mod api; pub use config::Settings; use crate::peer::X;"),
        ("main.rs", "fn main() { evenkeel::cli::main() }"),
        ("cli/run.rs", "use crate::start; use crate::config::load;"),
        (
            "model/id.rs",
            "// use crate::peer;\n/* crate::api /* crate::api */ crate::api */ fn f() {}",
        ),
        (
            "model/id.rs",
            "const A: &str = \"crate::peer \\\" crate::api\"; const B: &str = r#\"crate::api \" crate::api\"#;",
        ),
        ("model/id.rs", "/// [`crate::peer::Handles`]\npub(crate) fn f() {}"),
    ] {
        assert_eq!(violations_of(file, text), Vec::<String>::new(), "{file}\n{text}");
    }
}

#[test]
fn unknown_folders_and_files_are_found() {
    assert_eq!(
        violations_of("utils/mod.rs", ""),
        ["src/utils/mod.rs: utils/ has no layer; it is not in the table"]
    );
    assert_eq!(
        violations_of("errors.rs", ""),
        ["src/errors.rs: only fuzzing.rs, lib.rs, main.rs, schema.rs lie outside of a folder"]
    );
}

#[test]
fn forbidden_uses_of_ractor_and_tokio_are_found() {
    for (file, text, violation) in [
        (
            "peer/wiring.rs",
            "use ractor::Actor;",
            "src/peer/wiring.rs:1: names ractor, which is for supervision; implement `Part` instead",
        ),
        (
            "lib.rs",
            "pub use ractor;",
            "src/lib.rs:1: names ractor, which is for supervision; implement `Part` instead",
        ),
        (
            "balance/queue.rs",
            "use tokio::sync::Notify;",
            "src/balance/queue.rs:1: names tokio, and balance/ decides without a runtime",
        ),
        (
            "view/pick.rs",
            "async fn f() { ::tokio::task::yield_now().await }",
            "src/view/pick.rs:1: names tokio, and view/ decides without a runtime",
        ),
    ] {
        assert_eq!(violations_of(file, text), [violation]);
    }
    for (file, text) in [
        ("failover/part.rs", "use tokio::sync::mpsc;"),
        ("supervise/mod.rs", "use ractor::ActorRef;"),
        ("sys/dns.rs", "use tokio::net::UdpSocket;"),
        ("view/pick.rs", "// no tokio, no ractor"),
    ] {
        assert_eq!(violations_of(file, text), Vec::<String>::new());
    }
}
