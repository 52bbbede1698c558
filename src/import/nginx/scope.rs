//! A block of nginx with what it inherits: for each name, the directives of the innermost block that has any.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::parse::EMPTY_INCLUDE;
use crate::directive_table::DirectiveTable;
use crate::findings::{Closed, ImportReport, Note};
use crate::source::Directive;

pub(super) const DIRECTIVES: DirectiveTable = DirectiveTable(include_str!("directives.txt"));

/// The directives for which `off` says that there is nothing to translate.
const OFF_BY_DEFAULT: [&str; 9] = [
    "ssi",
    "autoindex",
    "brotli",
    "charset",
    "http3",
    "mirror",
    "proxy_cookie_domain",
    "proxy_ignore_client_abort",
    "modsecurity",
];
/// The same for `on`.
const ON_BY_DEFAULT: [&str; 3] = ["merge_slashes", "proxy_pass_request_headers", "proxy_pass_request_body"];

/// The directives of the phases between the script and the content.
const ACCESS_DIRECTIVES: [&str; 11] = [
    "allow",
    "deny",
    "satisfy",
    "limit_req",
    "limit_conn",
    "auth_basic",
    "auth_basic_user_file",
    "auth_request",
    "set_real_ip_from",
    "real_ip_header",
    "real_ip_recursive",
];
/// The directives that set the headers for nodes.
const HEADER_DIRECTIVES: [&str; 3] = ["proxy_set_header", "grpc_set_header", "auth_request_set"];
const CACHE_DIRECTIVES: [&str; 6] = [
    "proxy_cache",
    "proxy_cache_valid",
    "proxy_cache_use_stale",
    "proxy_cache_key",
    "proxy_cache_bypass",
    "proxy_no_cache",
];

pub(super) struct BlockScope<'d> {
    pub(super) block: &'d Directive,
    parent: Option<Rc<BlockScope<'d>>>,
    by_name: BTreeMap<&'d str, Vec<&'d Directive>>,
    /// Set if this block or an outer one has a directive without which it must not serve requests.
    pub(super) closed: Option<Closed>,
}

impl<'d> BlockScope<'d> {
    /// Enters a block, and reports those of its directives whose verdict follows from their name.
    pub(super) fn enter(parent: Option<&Rc<Self>>, block: &'d Directive, report: &mut ImportReport) -> Rc<Self> {
        let mut scope = Self {
            block: block.used(),
            parent: parent.cloned(),
            by_name: BTreeMap::new(),
            closed: parent.and_then(|parent| parent.closed),
        };

        for directive in &block.children {
            scope.by_name.entry(&directive.name).or_default().push(directive);
            if let Err(closed) = report_by_name(block, directive, report) {
                scope.closed = Some(closed);
            }
        }
        Rc::new(scope)
    }

    /// Returns the directives with one of these names, which nginx inherits only together, in their order.
    pub(super) fn all(&self, names: &[&str]) -> Vec<&'d Directive> {
        if !names.iter().any(|name| self.by_name.contains_key(name)) {
            return self.parent.as_ref().map(|parent| parent.all(names)).unwrap_or_default();
        }
        if let Some(parent) = &self.parent {
            parent.dismiss(names);
        }

        let own = self
            .block
            .children
            .iter()
            .filter(|child| names.contains(&child.name.as_str()));
        match names {
            [name] => self.by_name[name].iter().map(|directive| directive.used()).collect(),
            _ => own.map(Directive::used).collect(),
        }
    }

    /// Returns the directives with one of these names in this block and all outer ones, the outermost first.
    pub(super) fn all_levels(&self, names: &[&str]) -> Vec<&'d Directive> {
        let mut directives = self
            .parent
            .as_ref()
            .map(|parent| parent.all_levels(names))
            .unwrap_or_default();
        if names.iter().any(|name| self.by_name.contains_key(name)) {
            directives.extend(self.all(names));
        }
        directives
    }

    /// Records that the directives with these names, here and in all outer blocks, have no effect on this block.
    pub(super) fn dismiss(&self, names: &[&str]) {
        for directive in names.iter().filter_map(|name| self.by_name.get(name)).flatten() {
            directive.dismiss();
        }
        if let Some(parent) = &self.parent {
            parent.dismiss(names);
        }
    }

    /// Records that no response of this block is stored.
    pub(super) fn dismiss_cache(&self) {
        self.dismiss(&CACHE_DIRECTIVES);
    }

    /// Records that no request of this block goes to a node.
    pub(super) fn dismiss_forwarding(&self) {
        self.dismiss(&HEADER_DIRECTIVES);
        self.dismiss_cache();
    }

    /// Records that all requests of this block have their response before any access rule could admit them.
    pub(super) fn dismiss_access_and_forwarding(&self) {
        self.dismiss(&ACCESS_DIRECTIVES);
        self.dismiss_forwarding();
    }

    /// Returns the block from which this one has a directive.
    pub(super) fn owner_of(&self, name: &str) -> Option<&'d Directive> {
        if self.by_name.contains_key(name) {
            Some(self.block)
        } else {
            self.parent.as_ref()?.owner_of(name)
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&'d Directive> {
        self.all(&[name]).pop()
    }

    /// Returns a directive that nested locations do not inherit.
    pub(super) fn own(&self, name: &str) -> Option<&'d Directive> {
        self.by_name.get(name)?.last().map(|directive| directive.used())
    }

    /// Returns the first argument of a directive.
    pub(super) fn value(&self, name: &str) -> Option<&'d str> {
        self.get(name).map(|directive| directive.arg(0))
    }

    pub(super) fn time(&self, name: &str) -> Option<Duration> {
        parse_time(self.value(name)?)
    }

    /// Returns the longest time that a directive has in this block or in one inside it.
    pub(super) fn longest_time_inside(&self, name: &str) -> Option<Duration> {
        let mut longest = self.time(name);
        let mut pending = vec![self.block];
        while let Some(directive) = pending.pop() {
            pending.extend(&directive.children);
            if directive.name == name {
                longest = longest.max(parse_time(directive.arg(0)));
            }
        }
        longest
    }
}

fn report_by_name(block: &Directive, directive: &Directive, report: &mut ImportReport) -> Result<(), Closed> {
    let name = directive.name.as_str();
    let has_default = match directive.arg(0) {
        "off" => OFF_BY_DEFAULT.contains(&name),
        "on" => ON_BY_DEFAULT.contains(&name),
        _ => false,
    };
    if has_default {
        return Ok(());
    }

    if name == EMPTY_INCLUDE {
        if block.name != "main" {
            let message = "No file matches. If the machine of nginx has such files, import the output of `nginx -T`.";
            report.add(Note::different(directive, message));
        }
        return Ok(());
    }
    DIRECTIVES.find(name).report(directive, report)
}

/// Parses a time such as `90`, `500ms` or `1h30m`.
pub(super) fn parse_time(text: &str) -> Option<Duration> {
    const DAY_MS: u64 = 86_400_000;

    let mut total_ms: u64 = 0;
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
        let (unit, after) = after.split_at(after.bytes().take_while(u8::is_ascii_alphabetic).count());
        let unit_ms = match unit {
            "ms" => 1,
            "" | "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => DAY_MS,
            "w" => 7 * DAY_MS,
            "M" => 30 * DAY_MS,
            "y" => 365 * DAY_MS,
            _ => return None,
        };
        total_ms = total_ms.checked_add(number.parse::<u64>().ok()?.checked_mul(unit_ms)?)?;
        rest = after.trim_start();
    }
    (!text.is_empty()).then(|| Duration::from_millis(total_ms))
}

/// Parses a size such as `1024`, `64k` or `10M`.
pub(super) fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit_bytes: u64 = match unit {
        "" => 1,
        "k" | "K" => 1 << 10,
        "m" | "M" => 1 << 20,
        "g" | "G" => 1 << 30,
        _ => return None,
    };
    let bytes = number.parse::<u64>().ok()?.checked_mul(unit_bytes)?;
    i64::try_from(bytes).is_ok().then_some(bytes)
}
