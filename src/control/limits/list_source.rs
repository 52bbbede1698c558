//! `[[list]]`: addresses and domains in a file or at a URL.

use std::path::PathBuf;
use std::time::Duration;

use evenkeel_cluster::shared_entries::SharedEntries;
use evenkeel_core::http_client::{SecretUrl, download};
use evenkeel_core::model::bounds::LISTS_MAX;
use evenkeel_core::model::{ListName, PeerId, TlsName};
use evenkeel_core::settings::{FILE, SectionReader, SettingType, Text, duration, parse_text, section};
use evenkeel_core::sys::{self, read_bounded, spawn_blocking};
use evenkeel_core::tls::NodeTlsCell;
use tokio::time::timeout;

use super::client_table::{ClientList, ClientUpdate};
use super::handle::LimitsHandle;
use super::list_format::{ListEntries, find_private, parse_list};
use crate::problems::{Problem, ProblemCode};

const BYTES_MAX: usize = 8 * 1024 * 1024;
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which a peer checks whether it has to read a list.
const TICK: Duration = Duration::from_millis(500);
/// Longest time until a failed read is repeated.
const RETRY_MAX: Duration = Duration::from_secs(60);
const URL: Text<SecretUrl> = Text::secret("a URL with http:// or https://", parse_text);

section! {
    /// The source of a list.
    #[derive(Clone, Debug, PartialEq)]
    pub struct ListSource {
        /// Name of the list. Routes use it as `client = "@<name>"` or `domain = "@<name>"`.
        name: ListName = ListName::SETTING.required("banned").unique(),
        /// File with one address, range or domain on each line, up to 50,000. A domain includes those below it. `#` and
        /// `;` begin a comment. docs/manual/limits.md has further forms.
        file: Option<PathBuf> = FILE.optional("`url`"),
        /// URL of such a file. Up to five redirects are followed, but not from HTTPS to HTTP, or to another server at a
        /// loopback or link-local address.
        url: Option<SecretUrl> = URL.optional("`file`"),
        /// The `[[tls]]` profile for connections to URLs with `https://`, also after a redirect.
        tls: Option<TlsName> = TlsName::SETTING
            .optional("the CA certificates of the system")
            .refers_to(&["tls"])
            .only_with_keys("`url`", &["url"]),
        /// Time between two reads.
        interval: Duration = duration("1s", "7d").derived_default(
            Duration::from_secs(if matches!(url, Some(Some(_))) { 3_600 } else { 5 }),
            "\"5s\" for a file, \"1h\" for a URL",
        ),
    }
    check: Self::check
}

impl ListSource {
    /// Maximum number of lists of a peer.
    pub const COUNT_MAX: usize = LISTS_MAX;

    fn check(&self, s: &mut SectionReader<'_>) {
        if self.file.is_some() == self.url.is_some() {
            s.error(
                "",
                "it needs either `file` or `url`",
                "write file = \"/etc/evenkeel/banned.txt\"",
            );
        } else if self.file.is_some()
            && s.is_checking()
            && let Err(error) = self.read_file()
        {
            s.warn("file", format!("this peer cannot read the list: {error}"));
        }
    }

    /// Keeps the list up to date. One peer, usually the leader, reads it at its interval and sends it to all others.
    /// Any other peer reads the list only while it has no copy.
    pub(super) async fn run(self, handle: LimitsHandle, shared_entries: SharedEntries, tls: NodeTlsCell) {
        let mut next_read_at = sys::now();
        loop {
            let has_copy = handle.lock_table().list(&self.name).is_some();
            if has_copy && !reads_for_all(&shared_entries) {
                // Another peer is responsible. If this peer takes over, it reads at once.
                sys::lock(&handle.failures).remove(&self.name);
                next_read_at = sys::now();
            } else if next_read_at <= sys::now() {
                let result = self.read_entries(&tls).await;
                let pause = if result.is_ok() {
                    self.interval
                } else {
                    self.interval.min(RETRY_MAX)
                };
                next_read_at = sys::now() + pause;
                self.publish(&handle, result, reads_for_all(&shared_entries));
            }
            sys::sleep_until_tick(TICK).await;
        }
    }

    /// Downloads the list or reads its file, and parses it on a blocking thread.
    async fn read_entries(&self, tls: &NodeTlsCell) -> Result<ListEntries, String> {
        let task_result = if let Some(url) = &self.url {
            let download_result = timeout(
                DOWNLOAD_TIMEOUT,
                download(url, (&*tls.load(), self.tls.as_ref()), BYTES_MAX),
            )
            .await
            .map_err(|_| "the download did not finish within 30 s".to_owned())?;
            let body = download_result?;

            spawn_blocking(move || {
                let entries = parse_list(&body)?;
                // A broken service may respond with nothing. Only a file can make a list empty.
                if entries == ListEntries::default() {
                    return Err("it is empty".to_owned());
                }
                Ok(entries)
            })
            .await
        } else {
            let source = self.clone();
            spawn_blocking(move || source.read_file()).await
        };
        task_result.map_err(|join_error| join_error.to_string())?
    }

    /// Reads the file of the list. Blocks.
    fn read_file(&self) -> Result<ListEntries, String> {
        let path = self.file.clone().unwrap_or_default();
        let mut bytes = Vec::new();
        read_bounded(&path, BYTES_MAX, &mut bytes, "").map_err(|error| error.why)?;
        parse_list(&bytes)
    }

    /// Stores the list if it has changed; with `is_for_all`, the other peers get it too. If reading failed, records a
    /// problem, and the last version stays in use.
    fn publish(&self, handle: &LimitsHandle, result: Result<ListEntries, String>, is_for_all: bool) {
        let now_ms = sys::wall_now_ms();
        let previous_failure = sys::lock(&handle.failures).remove(&self.name);
        let failing_since = previous_failure.and_then(|problem| problem.since_ms);

        let entries = match result {
            Ok(entries) => entries,
            Err(error) => {
                self.record_failure(handle, &error, failing_since, now_ms);
                return;
            }
        };
        if self.is_already_published(handle, &entries) {
            return;
        }

        let name = self.name.clone();
        let (ranges, domains) = entries;
        tracing::info!(list = %name, entries = ranges.len() + domains.len(), "Read a list");
        if let Some(range) = find_private(&ranges) {
            tracing::warn!(list = %name, %range,
                "A list covers private addresses. If it blocks clients, exempt your own networks with \
                 `not.client` in its route.");
        }

        // The time 0 marks a provisional copy, which the version of the responsible peer will replace.
        let read_ms = if is_for_all { now_ms } else { 0 };
        let list = ClientList {
            name,
            read_ms,
            ranges: ranges.into(),
            domains: domains.into(),
        };
        handle.add(ClientUpdate::List(list), is_for_all);
    }

    /// Records the problem that the list cannot be read. Logs only the first of several failures in a row.
    fn record_failure(&self, handle: &LimitsHandle, error: &str, failing_since: Option<u64>, now_ms: u64) {
        let name = self.name.clone();
        if failing_since.is_none() {
            tracing::warn!(list = %name, error, "Cannot read a list of clients; its last version stays in use");
        }

        let message = format!("Peer {} cannot read list {name}: {error}.", handle.context.own.id);
        let advice = "Its last version stays in use, and without one it is empty. Check its [[list]].";
        let problem = Problem {
            name: name.to_string(),
            since_ms: Some(failing_since.unwrap_or(now_ms)),
            ..Problem::new(ProblemCode::ListFailing, message, advice)
        };
        sys::lock(&handle.failures).insert(name, problem);
    }

    /// Returns whether the table has exactly these entries for the list, and not just as a provisional copy.
    fn is_already_published(&self, handle: &LimitsHandle, (ranges, domains): &ListEntries) -> bool {
        handle
            .lock_table()
            .list(&self.name)
            .is_some_and(|list| list.read_ms > 0 && *list.ranges == **ranges && *list.domains == *domains)
    }
}

/// Returns true if this peer is the leader, or else the first one with listeners while there is no leader. A witness
/// may have no lists, so it does not count as one.
fn reads_for_all(shared_entries: &SharedEntries) -> bool {
    let state = shared_entries.context().state.load();
    let own = &shared_entries.context().own.id;
    let keepers = shared_entries.keepers().unwrap_or_default();
    let is_witness = |leader: &PeerId| state.members.contains(leader) && !keepers.contains(leader);
    let lacks_leader = state.election.is_leaderless(own, sys::now()) || state.leader().is_some_and(is_witness);
    state.election.leads().is_some() || lacks_leader && keepers.first() == Some(own)
}
