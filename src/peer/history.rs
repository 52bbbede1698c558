//! Combines the histories of all peers, and names the peers that did not respond.

use std::collections::BTreeSet;
use std::time::Duration;

use evenkeel_cluster::gossip::PeerRow;
use evenkeel_control::history::{
    self, DirectoryRequest, History, HistoryPage, HistoryQuery, HistoryResponse, PastSources, RegionSample,
    ScopedQuery, StoreDirectory, StoreName, StoreScope, TimelineEvent, TimelinePosition,
};
use evenkeel_core::model::bounds::{HISTORY_ITEMS_MAX, QUERY_LIST_BYTES_MAX};
use evenkeel_core::model::{NodeSample, PeerId, SpeedTestResult};
use evenkeel_core::sys;
use tokio::task::JoinSet;
use tokio::time::{timeout, timeout_at};

use super::handles::Handles;

/// Time that another peer has to return a page of its history, so that a read takes less than a second even if some
/// peers do not respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(600);
/// The same for an inherited store. Its peer has just responded, and may have to open the files of several.
const HEIR_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that this peer's own history has to respond, so that a disk that hangs does not block the request.
const OWN_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of history pages without new events that are skipped in one request.
const EMPTY_PAGES_MAX: usize = 8;

/// Number of events beyond the page that each peer is asked for, so that the last events of a page list all peers that
/// reported them.
const ITEMS_AHEAD: usize = 256;

/// The requested page of the history, and the peers whose data is missing in it.
type PartialPage<T> = (HistoryPage<T>, Vec<PeerId>);

impl Handles {
    /// Returns a page of the events in the histories of all peers, each event once.
    pub async fn timeline(&self, mut query: HistoryQuery) -> PartialPage<TimelineEvent> {
        let mut missing = BTreeSet::new();
        let mut skipped = 0;
        loop {
            let (page, missing_in_page) = self.timeline_page(query.clone()).await;
            missing.extend(missing_in_page);
            if !page.items.is_empty() || page.next.is_none() || skipped == EMPTY_PAGES_MAX {
                return (page, Vec::from_iter(missing));
            }

            // Skip a page whose events were all on earlier pages.
            query.after = page.next;
            skipped += 1;
        }
    }

    /// Queries the peers for events, and merges their reports of the same event. Returns one page of the result, and
    /// the peers whose responses are missing.
    async fn timeline_page(&self, query: HistoryQuery) -> PartialPage<TimelineEvent> {
        let limit = query.limit;
        let after = query.after.clone().unwrap_or_else(|| TimelinePosition {
            at_ms: query.from_ms,
            name: String::new(),
        });

        // Peers report the same event at different times, so query beyond both ends of the page. Otherwise a late
        // report of an event from the previous page would look like a new event.
        let from_ms = after.at_ms.saturating_sub(history::LATE_MS);
        let wider_query = HistoryQuery {
            from_ms,
            after: Some(after.clone()),
            limit: limit + ITEMS_AHEAD,
            ..query
        };

        let (pages, missing) = self.query_pages(wider_query, None, HistoryResponse::into_events).await;
        (history::merge_events(pages, Some(&after), limit), missing)
    }

    /// Returns samples of nodes, from all peers together or from one.
    pub async fn samples(&self, query: HistoryQuery, peer: Option<&PeerId>) -> PartialPage<NodeSample> {
        let select_page = |answer| match answer {
            HistoryResponse::Samples(page) => Some(page),
            _ => None,
        };

        let (mut pages, mut missing) = self.query_pages(query.clone(), peer, select_page).await;
        if let Some(wider) = history::widen_totals_query(&query, &pages) {
            (pages, missing) = self.query_pages(wider, peer, select_page).await;
        }
        (history::merge_samples(pages, query.limit), missing)
    }

    /// Returns the results of speed tests from all peers.
    pub async fn past_speed_tests(&self, query: HistoryQuery) -> PartialPage<SpeedTestResult> {
        let page = |answer| match answer {
            HistoryResponse::SpeedTests(HistoryPage { items, next }) => Some(HistoryPage {
                items: items.into_iter().map(SpeedTestResult::truncated).collect(),
                next,
            }),
            _ => None,
        };
        self.merged_page(query, None, page, history::merge_speed_tests).await
    }

    /// Returns samples of regions from all peers.
    pub async fn region_samples(&self, query: HistoryQuery) -> PartialPage<RegionSample> {
        let page = |answer| match answer {
            HistoryResponse::Regions(page) => Some(page),
            _ => None,
        };
        self.merged_page(query, None, page, history::merge_region_samples).await
    }

    /// Requests a page of the history from all peers, or from one, and merges the results.
    async fn merged_page<P, T>(
        &self,
        query: HistoryQuery,
        peer: Option<&PeerId>,
        select_page: impl Fn(HistoryResponse) -> Option<HistoryPage<P>>,
        merge: impl Fn(Vec<HistoryPage<P>>, usize) -> HistoryPage<T>,
    ) -> PartialPage<T> {
        let limit = query.limit;
        let (pages, missing) = self.query_pages(query, peer, select_page).await;
        (merge(pages, limit), missing)
    }

    /// Requests a page of the history from all peers, or from one. The function `select_page` returns the page in a
    /// response.
    async fn query_pages<P>(
        &self,
        query: HistoryQuery,
        peer: Option<&PeerId>,
        select_page: impl Fn(HistoryResponse) -> Option<HistoryPage<P>>,
    ) -> (Vec<HistoryPage<P>>, Vec<PeerId>) {
        let (answers, missing) = self.query_histories(query, peer).await;
        (answers.into_iter().filter_map(select_page).collect(), missing)
    }

    /// Sends a query for the history to all peers, or to one, and to the heirs of those that are gone. Returns the
    /// responses, and the peers whose records are missing. A dead peer costs no time, and one that hangs its timeout.
    async fn query_histories(&self, query: HistoryQuery, only: Option<&PeerId>) -> (Vec<HistoryResponse>, Vec<PeerId>) {
        let context = self.context();
        let is_asked = |peer: &PeerId| only.is_none_or(|only| only == peer);
        let request = ScopedQuery {
            query: query.clone(),
            scope: StoreScope::WithCopies,
        };
        let state = self.state();
        let asking = context.call_all(&request, is_asked, RESPONSE_TIMEOUT, self.answer_here(request.clone()));
        let ((answers, missing), directories) = tokio::join!(asking, self.history_directories());

        let store_of = |peer: &PeerId| match state.peers.iter().find(|row| row.id == *peer) {
            Some(row) => history::store_of(row),
            None => self.history.store_name().cloned(),
        };
        let answered = answers.iter().filter_map(|(peer, _)| store_of(peer)).collect();
        let PastSources { inherited, lost } = PastSources::find(&query, &answered, &directories);

        let mut missing = BTreeSet::from_iter(context.with_lost_peers(missing));
        missing.extend(lost);
        let mut answers: Vec<HistoryResponse> = answers.into_iter().map(|(_, answer)| answer).collect();

        let mut calls = JoinSet::new();
        for (name, heir) in inherited.into_iter().filter(|(name, _)| is_asked(&name.peer)) {
            calls.spawn(self.clone().query_heir(heir, name, query.clone()));
        }
        for outcome in calls.join_all().await {
            match outcome {
                Ok(answer) => answers.push(answer),
                Err(peer) => _ = missing.insert(peer),
            }
        }
        (answers, missing.into_iter().filter(is_asked).collect())
    }

    async fn answer_here(&self, ScopedQuery { query, scope }: ScopedQuery) -> Option<HistoryResponse> {
        let answering = self.history.answer_in(scope, query);
        timeout(OWN_RESPONSE_TIMEOUT, answering).await.ok()?
    }

    /// Sends a query for an inherited store to the peer that has it. The error is the peer whose samples are missing.
    async fn query_heir(self, heir: PeerId, name: StoreName, query: HistoryQuery) -> Result<HistoryResponse, PeerId> {
        let peer = name.peer.clone();
        let request = ScopedQuery {
            query,
            scope: StoreScope::Inherited(name),
        };
        let answer = if heir == self.id {
            self.answer_here(request).await
        } else {
            self.context().call(&heir, request, HEIR_RESPONSE_TIMEOUT).await
        };
        answer.ok_or(peer)
    }

    /// Returns the directories of this peer, of the keepers, and of the peers that have inherited samples.
    pub(crate) async fn history_directories(&self) -> Vec<(PeerId, StoreDirectory)> {
        let state = self.state();
        let mut asked: BTreeSet<&PeerId> = history::find_keepers(&state).into_iter().collect();
        let has_inherited = |row: &&PeerRow| row.history.is_some_and(|mark| mark.inherited > 0);
        asked.extend(state.peers.iter().filter(has_inherited).map(|row| &row.id));
        // A new heir may not have announced its inheritance yet.
        asked.extend(state.retired.values().filter_map(|retirement| retirement.heir.as_ref()));
        asked.insert(&self.id);

        let here = async { timeout(OWN_RESPONSE_TIMEOUT, self.history.directory()).await.ok() };
        let is_asked = |peer: &PeerId| asked.contains(peer);
        let (directories, _) = self
            .context()
            .call_all(&DirectoryRequest, is_asked, RESPONSE_TIMEOUT, here)
            .await;
        directories
    }
}

/// Returns the response to another peer's query for the history, in JSON; `None`: there is none within the time that
/// the other peer waits.
pub(super) async fn answer_history_query(
    history: &History,
    ScopedQuery { mut query, scope }: ScopedQuery,
) -> Option<Vec<u8>> {
    // The other peer does not wait longer.
    let limit = match scope {
        StoreScope::Inherited(_) | StoreScope::ChangedSince(_) => HEIR_RESPONSE_TIMEOUT,
        StoreScope::Own | StoreScope::WithCopies => RESPONSE_TIMEOUT,
    };
    let until = sys::now() + limit;
    loop {
        let answering = history.answer_in(scope.clone(), query.clone());
        let written = serde_json::to_vec(&timeout_at(until.into(), answering).await.ok()??).ok()?;
        // If the response is too large, shorten the page. Each page says where the next one begins.
        if written.len() <= QUERY_LIST_BYTES_MAX || query.limit <= 1 {
            return Some(written);
        }
        query.limit = query.limit.min(HISTORY_ITEMS_MAX) / 2;
    }
}
