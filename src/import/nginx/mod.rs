//! The translation of nginx.
//!
//! `hosts.rs` decides which server gets a request, and `locations.rs` which location. `server.rs` makes the rules of a
//! location in the order of nginx's phases: `script.rs`, `access.rs`, then `proxy.rs` with `cache.rs` or `files.rs`,
//! and `response.rs`.

mod access;
mod cache;
mod client_address;
mod conditions;
mod defaults;
mod files;
mod hosts;
mod listeners;
mod locations;
mod parse;
mod proxy;
mod response;
mod scope;
mod script;
mod server;
mod stream;
mod upstream;
mod variables;

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use scope::BlockScope;

use crate::TranslationError;
use crate::findings::{ImportReport, Note};
use crate::output::ImportOutput;
use crate::source::{Directive, SourceFiles, SourceLine};

/// Maximum number of `server` blocks, of their names, and of `location` blocks.
const BLOCKS_MAX: usize = 5_000;

/// The state that the translations of all servers in `http` or in `stream` share.
struct NginxContext<'c, 'd> {
    output: &'c mut ImportOutput,
    report: &'c mut ImportReport,
    files: &'c mut SourceFiles,
    /// The folder against which relative paths are resolved.
    folder: &'c Path,
    /// The `http` or `stream` block.
    scope: Rc<BlockScope<'d>>,
    /// The `map` and `geo` blocks, by their variables.
    maps: BTreeMap<String, &'d Directive>,
    upstreams: BTreeMap<&'d str, &'d Directive>,
}

impl NginxContext<'_, '_> {
    /// Returns the path of a file that a directive names, as a peer needs it.
    fn absolute(&self, path: &str) -> String {
        let joined = self.folder.join(path);
        std::path::absolute(&joined).unwrap_or(joined).display().to_string()
    }
}

/// Translates a configuration, and returns its directives.
pub(crate) fn translate(
    path: &Path,
    text: &str,
    files: &mut SourceFiles,
    output: &mut ImportOutput,
    report: &mut ImportReport,
) -> Result<Vec<Directive>, TranslationError> {
    let parsed = parse::parse(path, text, files)?;
    let implied = SourceLine {
        file: path.display().to_string().into(),
        line: 0,
    };
    let main = complete(parsed.directives, &implied);
    check_counts(&main)?;
    if main.children.iter().any(|block| block.place == implied) {
        report.add(Note::of_default(
            "The file is a part of a configuration. Access rules and other settings of the blocks around it are missing. \
             To have them, import nginx.conf, or the output of `nginx -T`.",
        ));
    }

    let main_scope = BlockScope::enter(None, &main, report);
    for block in main.children_named("http").chain(main.children_named("stream")) {
        report.requests = Default::default();
        let mut context = NginxContext {
            scope: BlockScope::enter(Some(&main_scope), block, report),
            output,
            report,
            files,
            folder: &parsed.folder,
            maps: BTreeMap::new(),
            upstreams: BTreeMap::new(),
        };
        for child in &block.children {
            if matches!(child.name.as_str(), "map" | "geo") {
                let variable = child.args.last().map_or("", |name| name.trim_start_matches('$'));
                context.maps.insert(variable.to_ascii_lowercase(), child);
            } else if child.name == "upstream" {
                context.upstreams.insert(child.arg(0), child);
            }
        }

        if block.name == "http" {
            hosts::translate_servers(&mut context);
        } else {
            stream::translate_servers(&mut context);
        }
    }

    drop(main_scope);
    scope::DIRECTIVES.report_unread([&main].into_iter(), report);
    Ok(vec![main])
}

/// Puts the blocks around a part of a configuration, such as a file in `sites-enabled`.
fn complete(mut directives: Vec<Directive>, implied: &SourceLine) -> Directive {
    let has =
        |directives: &[Directive], name: &str| directives.iter().any(|child| child.name == name && child.is_block);
    let wrap = |name: &str, children: Vec<Directive>| Directive::implied_block(name, children, implied.clone());

    if has(&directives, "location") && !has(&directives, "server") {
        directives = vec![wrap("server", directives)];
    }
    if has(&directives, "server") {
        // In `stream`, a server forwards by itself, and to an address without a scheme.
        let mut settings = directives
            .iter()
            .filter(|child| child.name == "server")
            .flat_map(|server| &server.children);
        let is_stream = settings.any(|child| child.name == "proxy_pass" && !child.arg(0).contains("://"));
        directives = vec![wrap(if is_stream { "stream" } else { "http" }, directives)];
    }
    wrap("main", directives)
}

fn check_counts(main: &Directive) -> Result<(), TranslationError> {
    let mut servers = 0;
    let mut names = 0;
    let mut locations = 0;
    let mut pending = vec![main];
    while let Some(directive) = pending.pop() {
        pending.extend(&directive.children);
        match directive.name.as_str() {
            "server" if directive.is_block => servers += 1,
            "server_name" => names += directive.args.len(),
            "location" => locations += 1,
            _ => {}
        }
    }

    for (kind, count) in [("servers", servers), ("server names", names), ("locations", locations)] {
        if count > BLOCKS_MAX {
            return Err(TranslationError::TooMany { kind, max: BLOCKS_MAX });
        }
    }
    if servers == 0 {
        Err(TranslationError::Empty)
    } else {
        Ok(())
    }
}
