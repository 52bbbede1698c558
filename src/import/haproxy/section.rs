//! A `frontend`, `backend` or `listen` section, with its `defaults`.

use std::time::Duration;

use super::parse::SWITCHED_OFF;
use crate::directive_table::DirectiveTable;
use crate::findings::{Closed, ImportReport};
use crate::source::Directive;

pub(super) const DIRECTIVES: DirectiveTable = DirectiveTable(include_str!("directives.txt"));

pub(super) struct ProxySection<'d> {
    pub(super) block: &'d Directive,
    /// The lines of its defaults, and then its own.
    pub(super) lines: Vec<&'d Directive>,
    /// The blocks that have these lines.
    blocks: Vec<&'d Directive>,
    /// The block, this one or one of its defaults, that names defaults which the file lacks.
    lacks_defaults: Option<&'d Directive>,
}

impl<'d> ProxySection<'d> {
    /// Returns the proxy sections. Each has the `defaults` that it names after `from`, or else the last one before it.
    pub(super) fn collect(blocks: &'d [Directive]) -> Vec<Self> {
        let mut defaults: Vec<Self> = Vec::new();
        let mut sections = Vec::new();
        for block in blocks
            .iter()
            .filter(|block| matches!(block.name.as_str(), "defaults" | "frontend" | "backend" | "listen"))
        {
            let is_defaults = block.name == "defaults";
            let inherited = match block.arg_after("from") {
                Some(name) => defaults.iter().find(|known| known.name() == name),
                None if is_defaults => None,
                None => defaults.last(),
            };

            let mut lines = inherited.map(|known| known.lines.clone()).unwrap_or_default();
            lines.extend(&block.children);
            let mut blocks = inherited.map(|known| known.blocks.clone()).unwrap_or_default();
            if !block.children.is_empty() {
                blocks.push(block);
            }
            let lacks_defaults = match inherited {
                Some(known) => known.lacks_defaults,
                None => block.has_arg("from").then_some(block),
            };

            let section = Self {
                block,
                lines,
                blocks,
                lacks_defaults,
            };
            if is_defaults { &mut defaults } else { &mut sections }.push(section);
        }
        sections
    }

    pub(super) fn name(&self) -> &'d str {
        self.block.arg(0)
    }

    /// Reports the lines whose verdict follows from their name. Returns an error if the section must refuse all requests.
    pub(super) fn enter(&self, report: &mut ImportReport) -> Result<(), Closed> {
        self.block.used();
        if let Some(block) = self.lacks_defaults {
            let message =
                "Its defaults are not in the file, and may have access rules. Join all files, and import that.";
            return Err(report.close(block, message));
        }

        let mut result = Ok(());
        for line in self.lines.iter().filter(|line| line.arg(0) != SWITCHED_OFF) {
            result = result.and(DIRECTIVES.find(&line.name).report(line, report));
        }
        result
    }

    /// Returns the block in which a line is written: the section, or one of its defaults.
    pub(super) fn block_of(&self, line: &Directive) -> &'d Directive {
        let has_line = |block: &&Directive| block.children.as_ptr_range().contains(&std::ptr::from_ref(line));
        self.blocks.iter().copied().find(has_line).unwrap_or(self.block)
    }

    pub(super) fn all(&self, name: &str) -> Vec<&'d Directive> {
        self.lines
            .iter()
            .filter(|line| line.name == name)
            .map(|line| line.used())
            .collect()
    }

    /// Returns the lines such as `http-request deny` for `http-request`.
    pub(super) fn family(&self, keyword: &str) -> Vec<&'d Directive> {
        self.lines
            .iter()
            .copied()
            .filter(|line| line.name.split(' ').next() == Some(keyword))
            .collect()
    }

    /// Dismisses the lines with one of these keywords.
    pub(super) fn dismiss(&self, keywords: &[&str]) {
        for line in keywords.iter().flat_map(|keyword| self.family(keyword)) {
            line.dismiss();
        }
    }

    /// Returns the line that is in effect.
    pub(super) fn get(&self, name: &str) -> Option<&'d Directive> {
        self.all(name).pop().filter(|line| line.arg(0) != SWITCHED_OFF)
    }

    pub(super) fn time(&self, name: &str) -> Option<Duration> {
        parse_time(self.get(name)?.arg(0)).filter(|time| !time.is_zero())
    }
}

/// Parses a time such as `500`, which is in milliseconds, or `5s`.
pub(super) fn parse_time(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit_us: u64 = match unit {
        "us" => 1,
        "" | "ms" => 1_000,
        "s" => 1_000_000,
        "m" => 60_000_000,
        "h" => 3_600_000_000,
        "d" => 86_400_000_000,
        _ => return None,
    };
    Some(Duration::from_micros(number.parse::<u64>().ok()?.checked_mul(unit_us)?))
}
