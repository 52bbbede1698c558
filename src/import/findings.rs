//! The verdict on each directive, and the differences that requests will meet.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use serde::Serialize;

use crate::output::When;
use crate::source::{Directive, SourceLine};

/// Maximum number of groups of requests that one finding lists. With more, it names all requests.
const GROUPS_MAX: usize = 256;

/// Stands for the status if a connection is closed without a response, as when a TCP listener refuses it.
const NO_RESPONSE: u16 = 0;

/// The result of translating a directive.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DirectiveVerdict {
    /// Evenkeel does the same.
    Translated,
    /// Evenkeel needs no such setting, or the directive has no effect.
    Unnecessary,
    /// Evenkeel does the job in another way.
    Different,
    /// Evenkeel cannot do it, or the directive is not understood.
    Unsupported,
}

/// A directive, or a default that is not written, whose behavior changes.
#[derive(Clone, Debug, Serialize)]
pub struct ImportFinding {
    /// `different` or `unsupported`.
    pub verdict: DirectiveVerdict,
    /// The place of the directive; `None` for a default.
    #[serde(flatten)]
    pub directive: Option<DirectiveName>,
    /// The change, and what to do about it.
    pub message: String,
    /// True if the requests are refused, because the translation could otherwise let more pass than the original.
    pub refuses: bool,
    /// The affected requests are in at least one of these groups.
    pub requests: Vec<RequestGroup>,
    /// The parts that may differ for those requests. It is empty if only timing, logs or the choice among nodes change.
    pub changes: Vec<BehaviorChange>,
}

/// The name and the place of a directive. Its arguments are left out, because they may be secrets.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct DirectiveName {
    /// The path of its file.
    pub file: String,
    /// Its line, counted from 1.
    pub line: u32,
    /// Its first word.
    pub directive: String,
}

impl DirectiveName {
    fn new(name: &str, place: &SourceLine) -> Self {
        Self {
            file: place.file.to_string(),
            line: place.line,
            directive: name.to_owned(),
        }
    }
}

/// Requests that have all of these properties. An empty list stands for any value.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
pub struct RequestGroup {
    /// The ports to which they are sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// Patterns for their host, in lower case.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// Patterns that their host does not match.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_than_hosts: Vec<String>,
    /// A regular expression for their host as it is sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_regex: Option<String>,
    /// Patterns for their normalized path.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
    /// A regular expression for their normalized path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_regex: Option<String>,
    /// A regular expression for their path and query as they are sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_regex: Option<String>,
    /// Their methods.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<String>,
    /// A pattern for the name of a header that they have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
    /// The statuses with which Evenkeel responds to them; 0 if it closes the connection instead.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub statuses: Vec<u16>,
}

impl RequestGroup {
    pub(crate) fn of_port(port: u16) -> Self {
        Self {
            ports: vec![port],
            ..Self::default()
        }
    }
}

/// The two behaviors for one part of an exchange. In all three texts, `*` matches anything.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct BehaviorChange {
    /// `status`, `node`, `method`, `target`, `body`, `request_body`, `request_header:NAME` or `response_header:NAME`.
    pub part: String,
    /// Its value with nginx or HAProxy; empty if it is missing.
    pub original: String,
    /// Its value with Evenkeel.
    pub evenkeel: String,
}

/// A finding while it is made.
#[must_use]
#[derive(Clone)]
pub(crate) struct Note {
    finding: ImportFinding,
    /// Conditions beside those of the current block.
    narrower: RequestGroup,
}

impl Note {
    /// Describes a default that is not written.
    pub(crate) fn of_default(message: impl Into<String>) -> Self {
        Self {
            finding: ImportFinding {
                verdict: DirectiveVerdict::Different,
                directive: None,
                message: message.into(),
                refuses: false,
                requests: Vec::new(),
                changes: Vec::new(),
            },
            narrower: RequestGroup::default(),
        }
    }

    /// Describes a directive that asks for client certificates.
    pub(crate) fn of_client_certificates(directive: &Directive) -> Self {
        Self::different(
            directive,
            "It applies to the whole listener, and so to all other sites at this port.",
        )
    }

    /// Describes a node that is a Unix socket.
    pub(crate) fn of_socket(directive: &Directive) -> Self {
        let message = "Add the socket to node_sockets in [peer], and let the user of the service write to it. That \
                       service sees neither /home nor the shared /tmp.";
        Self::different(directive, message)
    }

    pub(crate) fn different(directive: &Directive, message: impl Into<String>) -> Self {
        Self::different_at(&directive.name, &directive.place, message)
    }

    pub(crate) fn different_at(name: &str, place: &SourceLine, message: impl Into<String>) -> Self {
        let mut note = Self::of_default(message);
        note.finding.directive = Some(DirectiveName::new(name, place));
        note
    }

    pub(crate) fn unsupported(directive: &Directive, message: impl Into<String>) -> Self {
        let mut note = Self::different(directive, message);
        note.finding.verdict = DirectiveVerdict::Unsupported;
        note
    }

    pub(crate) fn change(mut self, part: &str, original: impl Display, evenkeel: impl Display) -> Self {
        self.finding.changes.push(BehaviorChange {
            part: part.to_owned(),
            original: original.to_string(),
            evenkeel: evenkeel.to_string(),
        });
        self
    }

    /// Adds that a part may have any other value.
    pub(crate) fn any_change(self, part: &str) -> Self {
        self.change(part, "*", "*")
    }

    pub(crate) fn request_header(self, name: &str) -> Self {
        self.any_change(&format!("request_header:{}", name.to_ascii_lowercase()))
    }

    pub(crate) fn response_header(self, name: &str) -> Self {
        self.any_change(&format!("response_header:{}", name.to_ascii_lowercase()))
    }

    pub(crate) fn for_port(mut self, port: u16) -> Self {
        self.narrower.ports = vec![port];
        self
    }

    pub(crate) fn for_hosts_as_sent(mut self, regex: &str) -> Self {
        self.narrower.host_regex = Some(regex.to_owned());
        self
    }

    pub(crate) fn for_paths(mut self, patterns: &[&str]) -> Self {
        self.narrower.paths = patterns.iter().map(|&pattern| pattern.to_owned()).collect();
        self
    }

    pub(crate) fn for_targets(mut self, regex: &str) -> Self {
        self.narrower.target_regex = Some(regex.to_owned());
        self
    }

    /// Restricts the finding to paths that change when they are decoded or normalized.
    pub(crate) fn for_unusual_paths(self) -> Self {
        self.for_targets(r"^[^?]*(%|//|/\.\.?(/|\?|$))")
    }

    pub(crate) fn for_header(mut self, name: &str) -> Self {
        self.narrower.header = Some(name.to_ascii_lowercase());
        self
    }

    pub(crate) fn for_statuses(mut self, statuses: &[u16]) -> Self {
        self.narrower.statuses = statuses.to_vec();
        self
    }
}

/// The proof that a finding says why requests are refused, with its position among such findings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Closed(usize);

impl Closed {
    /// The status for the requests of a block that could not be translated.
    pub(crate) const STATUS: u16 = 403;
}

/// The findings so far.
#[derive(Default)]
pub(crate) struct ImportReport {
    findings: BTreeMap<(Option<DirectiveName>, String), ImportFinding>,
    /// The findings that refuse requests.
    closures: Vec<Note>,
    /// The requests of the block that is being translated.
    pub(crate) requests: RequestGroup,
}

impl ImportReport {
    /// Makes further findings apply to the paths in these conditions, at the current ports and hosts.
    pub(crate) fn set_paths(&mut self, when: &When) {
        self.requests.paths = when.texts("path");
        self.requests.path_regex = when.texts("path_regex").pop();
    }

    pub(crate) fn add(&mut self, Note { finding, narrower }: Note) {
        let mut requests = RequestGroup {
            host_regex: narrower.host_regex,
            target_regex: narrower.target_regex,
            header: narrower.header,
            statuses: narrower.statuses,
            ..self.requests.clone()
        };
        if !narrower.ports.is_empty() {
            requests.ports = narrower.ports;
        }
        if !narrower.paths.is_empty() {
            requests.paths = narrower.paths;
        }

        let changes = finding.changes.clone();
        let key = (finding.directive.clone(), finding.message.clone());
        let known = self.findings.entry(key).or_insert(finding);
        for change in changes {
            if !known.changes.contains(&change) {
                known.changes.push(change);
            }
        }

        let names_all = known.requests.contains(&RequestGroup::default());
        if known.requests.len() == GROUPS_MAX {
            known.requests = vec![RequestGroup::default()];
        } else if !names_all && !known.requests.contains(&requests) {
            known.requests.push(requests);
        }
    }

    pub(crate) fn has_finding(&self, directive: &Directive) -> bool {
        let name = Some(DirectiveName::new(&directive.name, &directive.place));
        let first = self.findings.range((name.clone(), String::new())..).next();
        first.is_some_and(|((found, _), _)| *found == name)
    }

    /// Reports that the current requests are refused because of a directive.
    pub(crate) fn close(&mut self, directive: &Directive, message: impl Into<String>) -> Closed {
        let mut note = Note::unsupported(directive, message)
            .change("status", "*", Closed::STATUS)
            .change("status", "*", "")
            .change("response_header:*", "*", "");
        note.finding.refuses = true;
        self.closures.push(note.for_statuses(&[Closed::STATUS, NO_RESPONSE]));

        let closed = Closed(self.closures.len() - 1);
        self.repeat_closure(closed);
        closed
    }

    /// Reports that the current requests are refused too, because they reach a block that is closed.
    pub(crate) fn repeat_closure(&mut self, closed: Closed) {
        self.add(self.closures[closed.0].clone());
    }

    /// Returns the findings, the unsupported ones first, and the verdict on each of these directives and their children.
    /// A directive that was neither used nor dismissed must have its finding from `DirectiveTable::report_unread`.
    pub(crate) fn finish(
        self,
        directives: &[Directive],
    ) -> (Vec<ImportFinding>, Vec<(DirectiveName, DirectiveVerdict)>) {
        let mut findings: Vec<ImportFinding> = self.findings.into_values().collect();
        findings.sort_by_key(|finding| (std::cmp::Reverse(finding.verdict), finding.directive.is_none()));

        let mut found_verdicts = BTreeMap::new();
        for finding in &findings {
            if let Some(name) = &finding.directive {
                found_verdicts.entry(name.clone()).or_insert(finding.verdict);
            }
        }

        // A file that is included twice has each directive twice.
        let mut used = BTreeSet::new();
        let mut all = BTreeSet::new();
        let mut pending: Vec<&Directive> = directives.iter().collect();
        while let Some(directive) = pending.pop() {
            // The entries of these blocks are data, which may be secret.
            if !matches!(directive.name.as_str(), "map" | "geo" | "split_clients" | "types") {
                pending.extend(&directive.children);
            }
            if directive.place.line == 0 {
                continue;
            }

            let name = DirectiveName::new(&directive.name, &directive.place);
            if directive.is_used.get() {
                used.insert(name.clone());
            }
            all.insert(name);
        }

        let verdicts = all.into_iter().map(|name| {
            let verdict = match found_verdicts.get(&name) {
                Some(verdict) => *verdict,
                None if used.contains(&name) => DirectiveVerdict::Translated,
                None => DirectiveVerdict::Unnecessary,
            };
            (name, verdict)
        });
        (findings, verdicts.collect())
    }
}
