//! The translation of HAProxy.
//!
//! `frontend.rs` makes one list of rules for each frontend and its backends. `sites.rs` splits it by host if it can.

mod acl;
mod backend;
mod checks;
mod environment;
mod format;
mod frontend;
mod headers;
mod listeners;
mod parse;
mod proxy_protocol;
mod rules;
mod section;
mod sites;

use std::path::Path;

use frontend::Frontend;
pub(crate) use parse::begins_with_section;
use section::ProxySection;

use crate::TranslationError;
use crate::findings::{ImportReport, Note, RequestGroup};
use crate::output::{ImportOutput, Rule, When, report_shared_defaults};
use crate::source::{Directive, SourceFiles};

/// Maximum number of sections.
const SECTIONS_MAX: usize = 2_000;
/// Maximum number of lines in one section.
const SECTION_LINES_MAX: usize = 5_000;
/// Maximum number of lines in `defaults`, which all sections repeat.
const DEFAULT_LINES_MAX: usize = 500;

/// The state that the translations of all sections share.
struct HaproxyContext<'c, 'd> {
    output: &'c mut ImportOutput,
    report: &'c mut ImportReport,
    files: &'c mut SourceFiles,
    /// The folder against which relative paths are resolved.
    folder: &'c Path,
    blocks: &'d [Directive],
    sections: &'d [ProxySection<'d>],
    /// The lines of the backends that were used so far.
    repeated_lines: usize,
}

impl<'d> HaproxyContext<'_, 'd> {
    fn global(&self, name: &'d str) -> Option<&'d Directive> {
        let globals = self.blocks.iter().filter(|block| block.name == "global");
        globals.flat_map(|global| global.children_named(name)).next_back()
    }

    /// Returns the path of a file as a peer needs it. `base` is the global setting with its folder.
    fn file_path(&self, base: &'d str, path: &str) -> String {
        let joined = self
            .folder
            .join(self.global(base).map_or("", |folder| folder.arg(0)))
            .join(path);
        std::path::absolute(&joined).unwrap_or(joined).display().to_string()
    }
}

/// Translates a configuration, and returns its sections.
pub(crate) fn translate(
    path: &Path,
    text: &str,
    files: &mut SourceFiles,
    output: &mut ImportOutput,
    report: &mut ImportReport,
) -> Result<Vec<Directive>, TranslationError> {
    let blocks = parse::parse(path, text, report)?;
    check_counts(&blocks)?;

    let sections = ProxySection::collect(&blocks);
    let mut context = HaproxyContext {
        output,
        report,
        files,
        folder: path.parent().unwrap_or(Path::new("")),
        blocks: &blocks,
        sections: &sections,
        repeated_lines: 0,
    };
    report_other_sections(&mut context);

    let with_listeners = sections.iter().filter(|section| section.block.name != "backend");
    let frontends: Vec<Frontend<'_>> = with_listeners
        .filter_map(|section| frontend::translate(section, &mut context))
        .collect();
    let for_http: Vec<&Frontend<'_>> = frontends.iter().filter(|frontend| frontend.is_http).collect();
    let has_sites = sites::add_sites(&for_http, &mut context).is_some();

    for frontend in frontends.iter().filter(|frontend| !frontend.is_http || !has_sites) {
        add_routes(frontend, &mut context);
    }

    report_defaults(&for_http, report);
    report_unread(&sections, &blocks, report);
    Ok(blocks)
}

/// Adds the routes of a frontend. At the usual ports, those for unknown hosts come after the sites of the catalog.
fn add_routes(frontend: &Frontend<'_>, context: &mut HaproxyContext<'_, '_>) {
    context.report.requests = frontend.requests();
    let at_listeners = When::one_of("listener", frontend.listeners.iter().map(|(_, name, _)| name.clone()));
    let mut add = |mut rules: Vec<Rule>, is_last: bool| {
        frontend::join_settings(&mut rules);
        context
            .output
            .add_routes(frontend.block.arg(0), rules, &at_listeners, is_last, context.report);
    };
    if !frontend.is_standard || !frontend.is_http {
        return add(frontend.rules.clone(), false);
    }

    let named = When::one_of("host", sites::named_hosts(&frontend.rules));
    let for_named = |rule: &Rule| {
        if rule.when.texts("host").is_empty() {
            rule.clone().only(&named)
        } else {
            rule.clone()
        }
    };
    add(frontend.rules.iter().map(for_named).collect(), false);
    add(sites::given(&frontend.rules, "host", ""), true);
}

fn check_counts(blocks: &[Directive]) -> Result<(), TranslationError> {
    let lines = blocks.iter().map(|block| block.children.len());
    let default_lines = blocks
        .iter()
        .filter(|block| block.name == "defaults")
        .map(|block| block.children.len());
    for (kind, count, max) in [
        ("sections", blocks.len(), SECTIONS_MAX),
        (
            "lines in one section",
            lines.max().unwrap_or_default(),
            SECTION_LINES_MAX,
        ),
        ("lines in defaults", default_lines.sum(), DEFAULT_LINES_MAX),
    ] {
        if count > max {
            return Err(TranslationError::TooMany { kind, max });
        }
    }

    let has_frontend = blocks
        .iter()
        .any(|block| matches!(block.name.as_str(), "frontend" | "listen"));
    if has_frontend {
        Ok(())
    } else {
        Err(TranslationError::Empty)
    }
}

fn report_other_sections(context: &mut HaproxyContext<'_, '_>) {
    for block in context.blocks {
        match block.name.as_str() {
            "resolvers" => context.report.add(Note::different(
                block,
                "Host names are resolved by the name servers in /etc/resolv.conf.",
            )),
            "log-forward" | "program" => context
                .report
                .add(Note::unsupported(block, "Evenkeel does not do this job.")),
            _ => {}
        }
    }

    for name in ["ssl-default-bind-ciphers", "ssl-default-bind-ciphersuites"] {
        if let Some(line) = context.global(name) {
            let message = "The ciphers are fixed: those with forward secrecy and authenticated encryption.";
            context.report.add(Note::different(line, message));
        }
    }
}

/// Reports the lines that were not looked at, in the sections that get requests and in all defaults.
fn report_unread(sections: &[ProxySection<'_>], blocks: &[Directive], report: &mut ImportReport) {
    let mut serving = Vec::new();
    for section in sections {
        if section.block.is_used.get() && !section.block.is_dismissed.get() {
            serving.push(section.block);
        } else {
            for line in &section.lines {
                line.dismiss();
            }
        }
    }

    let defaults = blocks.iter().filter(|block| block.name == "defaults");
    section::DIRECTIVES.report_unread(serving.into_iter().chain(defaults), report);
}

fn report_defaults(for_http: &[&Frontend<'_>], report: &mut ImportReport) {
    report.requests = RequestGroup::default();
    report.add(Note::of_default(
        "Servers without check are checked every 5 seconds with a TCP connection.",
    ));
    if for_http.is_empty() {
        return;
    }

    report_shared_defaults(report);

    let note = Note::of_default("Rules compare the decoded path with merged slashes.");
    report.add(note.for_unusual_paths().any_change("*"));
    report.add(Note::of_default(
        "Rules compare a host without its port and its case, a server name as the host, and a header as a whole.",
    ));

    let note = Note::of_default("A Location with the loopback address of a node gets the host of the request.");
    report.add(note.change("response_header:location", "*://127.*", "*"));
    let note = Note::of_default("A node that cannot be reached gives 502.");
    report.add(note.change("status", 503, 502));
}
