//! `[[list]]`: addresses and domains in a file or at a URL.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::client_table::{ClientList, ClientUpdate};
use super::handle::{LimitsHandle, lock};
use crate::http_client::{SecretUrl, download};
use crate::model::bounds::{LIST_ENTRIES_MAX, LISTS_MAX};
use crate::model::{Cidr, Host, ListName, NodeAddress};
use crate::problems::{Problem, ProblemCode};
use crate::settings::{FILE, SectionReader, SettingType, Text, duration, parse_text, section};
use crate::sys::{self, decode_text, read_bounded};
use crate::tls::NodeTlsCell;

const BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum total length of the domains in a list, which has to fit into one message.
const DOMAIN_BYTES_MAX: usize = 2 * 1024 * 1024;
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which a peer checks whether it has to read a list.
const TICK: Duration = Duration::from_millis(500);
/// Longest time until a failed read is repeated.
const RETRY_MAX: Duration = Duration::from_secs(60);
const URL: Text<SecretUrl> = Text::secret("a URL with http:// or https://", parse_text);

/// The addresses and the domains in a list.
type ListEntries = (Vec<Cidr>, BTreeSet<String>);

section! {
    /// The source of a list.
    #[derive(Clone, Debug, PartialEq)]
    pub struct ListSource {
        /// Name of the list. Routes use it as `client = "@<name>"` or `domain = "@<name>"`.
        name: ListName = ListName::SETTING.required("banned").unique(),
        /// File with one address, range or domain on each line, up to 50,000. A domain includes those below it. `#` and
        /// `;` begin a comment.
        file: Option<PathBuf> = FILE.optional("`url`"),
        /// URL of such a file. Redirects are not followed.
        url: Option<SecretUrl> = URL.optional("`file`"),
        /// Time between two reads.
        interval: Duration = duration("1s", "7d").derived_default(
            Duration::from_secs(if matches!(url, Some(Some(_))) { 3_600 } else { 5 }),
            "`\"5s\"` for a file, `\"1h\"` for a URL",
        ),
    }
    check: Self::check
}

impl ListSource {
    /// Maximum number of lists of a peer.
    pub const COUNT_MAX: usize = LISTS_MAX;

    fn check(&self, s: &mut SectionReader<'_>) {
        if self.file.is_some() == self.url.is_some() {
            s.error("", "it needs either `file` or `url`", "write file = \"/etc/evenkeel/banned.txt\"");
        } else if let Some(Err(error)) = self.file.as_ref().filter(|_| s.is_checking()).map(|_| self.read_file()) {
            s.warn("file", format!("this peer cannot read the list: {error}"));
        }
    }

    /// Reads the list at its interval while this peer leads, or has no copy of it.
    pub(super) async fn run(self, handle: LimitsHandle, tls: NodeTlsCell) {
        let mut reads_at = sys::now();
        loop {
            let has_copy = lock(&handle.table).list(&self.name).is_some();
            if has_copy && handle.context.state.load().election.leads().is_none() {
                lock(&handle.failures).remove(&self.name);
                reads_at = sys::now();
            } else if reads_at <= sys::now() {
                let result = self.read_entries(&tls).await;
                reads_at = sys::now() + if result.is_ok() { self.interval } else { self.interval.min(RETRY_MAX) };
                self.publish(&handle, result);
            }
            sleep(TICK).await;
        }
    }

    async fn read_entries(&self, tls: &NodeTlsCell) -> Result<ListEntries, String> {
        let parsed = if let Some(url) = &self.url {
            let body = timeout(DOWNLOAD_TIMEOUT, download(url, &tls.load(), BYTES_MAX)).await;
            let body = body.map_err(|_| "the download did not finish within 30 s".to_owned())??;
            // A broken service may respond with nothing. Only a file can make a list empty.
            let has_entries = |entries: ListEntries| {
                Some(entries).filter(|of| *of != ListEntries::default()).ok_or("it is empty".to_owned())
            };
            spawn_blocking(move || parse_list(&body).and_then(has_entries)).await
        } else {
            let source = self.clone();
            spawn_blocking(move || source.read_file()).await
        };
        parsed.map_err(|error| error.to_string())?
    }

    /// Reads the file of the list. Blocks.
    fn read_file(&self) -> Result<ListEntries, String> {
        let (path, mut bytes) = (self.file.clone().unwrap_or_default(), Vec::new());
        read_bounded(&path, BYTES_MAX, &mut bytes, "").map_err(|error| error.why)?;
        parse_list(&bytes)
    }

    /// Replaces the list if it has changed. If it could not be read, the last one stays.
    fn publish(&self, handle: &LimitsHandle, result: Result<ListEntries, String>) {
        let (name, read_ms) = (self.name.clone(), sys::wall_now_ms());
        let failing_since = lock(&handle.failures).remove(&name).and_then(|problem| problem.since_ms);
        let leads = handle.context.state.load().election.leads().is_some();
        let is_known = |(ranges, domains): &ListEntries| {
            lock(&handle.table)
                .list(&name)
                .is_some_and(|list| list.read_ms > 0 && *list.ranges == **ranges && *list.domains == *domains)
        };
        match result {
            Ok(entries) if is_known(&entries) => {}
            Ok((ranges, domains)) => {
                tracing::info!(list = %name, entries = ranges.len() + domains.len(), "Read a list");
                // The copy of another peer only serves until that of a leader arrives.
                let read_ms = if leads { read_ms } else { 0 };
                handle.add(
                    ClientUpdate::List(ClientList { name, read_ms, ranges: ranges.into(), domains: domains.into() }),
                    leads,
                );
            }
            Err(error) => {
                if failing_since.is_none() {
                    tracing::warn!(list = %name, error, "Cannot read a list of clients; its last version stays in use");
                }
                let message = format!("Peer {} cannot read list {name}: {error}.", handle.context.own.id);
                let advice = "Its last version stays in use, and without one it is empty. Check its [[list]].";
                let problem = Problem::new(ProblemCode::ListFailing, message, advice);
                let problem = Problem { name: name.to_string(), since_ms: failing_since.or(Some(read_ms)), ..problem };
                lock(&handle.failures).insert(name, problem);
            }
        }
    }
}

/// Parses a list. The error does not quote a line, because the file may be another one than was meant.
fn parse_list(bytes: &[u8]) -> Result<ListEntries, String> {
    let text = decode_text(bytes).map_err(|_| "it is no text".to_owned())?;
    let (mut ranges, mut domains) = ListEntries::default();
    for (line, number) in text.lines().zip(1..) {
        let entry = line.split(['#', ';']).next().unwrap_or_default().trim();
        if let Ok(range) = entry.parse() {
            ranges.push(range);
        } else if !entry.is_empty() {
            domains.insert(parse_domain(entry).ok_or_else(|| format!("line {number} is no address, range or domain"))?);
        }
    }
    if ranges.len() + domains.len() > LIST_ENTRIES_MAX {
        Err(format!("it has more than {LIST_ENTRIES_MAX} entries"))
    } else if domains.iter().map(String::len).sum::<usize>() > DOMAIN_BYTES_MAX {
        Err(format!("its domains have more than {DOMAIN_BYTES_MAX} bytes"))
    } else {
        Ok((ranges, domains))
    }
}

/// Parses `example.com`, `.example.com` or `*.example.com`. A single word or a mistyped address is no domain.
fn parse_domain(entry: &str) -> Option<String> {
    let name = entry.trim_start_matches('*').trim_matches('.');
    let has_top_level = name.rsplit_once('.')?.1.starts_with(char::is_alphabetic);
    match format!("{name}:1").parse::<NodeAddress>().ok()?.host {
        Host::Name(parsed) if has_top_level && parsed.len() == name.len() => Some(parsed.to_string()),
        Host::Name(_) | Host::Ip(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_completely_or_not_at_all() {
        for (text, expected) in [
            ("# office\n10.0.0.0/8\n\n 2001:db8::1 # laptop\n", Ok(2)),
            ("\u{feff}; generated\r\n192.0.2.0/24 ; SBL1\r\n", Ok(1)),
            ("", Ok(0)),
            ("10.0.0.1\n<html>\n", Err("line 2 is no address, range or domain")),
            ("Example.com\n*.example.com\n.b.test.\n", Ok(2)),
            ("10.0.0.1x", Err("line 1 is no address, range or domain")),
            ("https://example.com", Err("line 1 is no address, range or domain")),
            (&"10.0.0.1\n".repeat(50_001), Err("it has more than 50000 entries")),
        ] {
            assert_eq!(
                parse_list(text.as_bytes()).map(|(ranges, domains)| ranges.len() + domains.len()),
                expected.map_err(str::to_owned)
            );
        }
    }
}
