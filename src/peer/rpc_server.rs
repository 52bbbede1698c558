//! Answers queries of other peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use evenkeel_cluster::catalog::{Etag, TextHash};
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::link::PeerRequest;
use evenkeel_cluster::part::{Inbox, Part, Step, catch_panic};
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_cluster::wire::{Kind, Query, QueryResponse, WireError};
use evenkeel_control::health::ManualChecker;
use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::QUESTIONS_OF_A_KIND_MAX;
use evenkeel_driver::ExecutorRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::handles::{ClusterHandles, Handles};
use super::history::answer_history_query;

/// A kind of query from another peer. Each kind has its own concurrency limit, so that slow queries do not block
/// others: a write waits for a majority, which may first have to read the new value from this peer, and a measurement
/// takes seconds.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum QueryKind {
    Value,
    Write,
    Drain,
    Failover,
    Measurement,
    History,
    Speed,
    Check,
    Alert,
    Secrets,
    Addresses,
    Discovery,
    Limits,
    Relay,
    Path,
    Requests,
    Settings,
    Purge,
}

impl QueryKind {
    fn from_query(query: &Query) -> Self {
        match query {
            Query::Value(_) | Query::Desired(_) | Query::Text(_) => Self::Value,
            Query::Write(_) | Query::Electors(_) | Query::Forward(_) => Self::Write,
            Query::Drain(_) => Self::Drain,
            Query::Order(_) | Query::Operate(_) | Query::Report | Query::Events => Self::Failover,
            Query::Measure(_) => Self::Measurement,
            Query::History(_) | Query::HistoryDirectory | Query::HistoryRecords(_) => Self::History,
            Query::Speed(_) => Self::Speed,
            Query::Check(_) | Query::CheckAddress(_) | Query::Rebalance(_) => Self::Check,
            Query::Traffic | Query::Notice(_) => Self::Alert,
            Query::Secrets(_) => Self::Secrets,
            Query::Addresses(_) => Self::Addresses,
            Query::Discovery(_) => Self::Discovery,
            Query::Limits(_) => Self::Limits,
            Query::Relay { .. } => Self::Relay,
            Query::Path(_) => Self::Path,
            Query::Requests(_) | Query::Counters(_) => Self::Requests,
            Query::Settings(_) => Self::Settings,
            Query::Purge(_) => Self::Purge,
        }
    }
}

/// Returns the child that answers queries of other peers. It answers a limited number of queries of each kind at a
/// time, and rejects more at once.
pub(super) fn peer_requests_child(handles: &Handles, queries: mpsc::Receiver<PeerRequest>) -> ChildSpec {
    let checker = ManualChecker::new(handles.checker.clone());
    let server = QueryServer {
        handles: Arc::new(handles.clone()),
        checker,
        running: BTreeMap::new(),
    };
    ChildSpec::part::<QueryServer>(handles.context(), server, Inbox::default().with(queries, Event::Asked))
}

#[derive(Clone)]
struct QueryServer {
    handles: Arc<Handles>,
    checker: ManualChecker,
    /// Number of queries that are being answered.
    running: BTreeMap<QueryKind, usize>,
}

enum Event {
    Asked(PeerRequest),
    Answered(QueryKind),
}

impl Part for QueryServer {
    /// Metrics and the health report have this name.
    const NAME: &'static str = "questions";
    type Setup = Self;
    type Event = Event;

    async fn start(_: PeerContext, server: Self) -> Result<Self, String> {
        Ok(server)
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        let PeerRequest { from, bytes, reply } = match event {
            Event::Asked(request) => request,
            Event::Answered(kind) => {
                *self.running.entry(kind).or_default() -= 1;
                return;
            }
        };
        // The origin differs from the sender if another peer has relayed the query.
        let (origin, query) = match read_query(&bytes, &from, &self.handles.id) {
            Ok(read) => read,
            Err(error) => {
                tracing::debug!(peer = %from, %error, "Cannot decode a request from another peer");
                return;
            }
        };

        let kind = QueryKind::from_query(&query);
        let running = self.running.entry(kind).or_default();
        if *running >= QUESTIONS_OF_A_KIND_MAX {
            // Queries over the limit get no response.
            return;
        }
        *running += 1;

        let answering = catch_panic(answer(Arc::clone(&self.handles), self.checker.clone(), origin, query));
        step.spawn(async move {
            if let Ok(Some(response)) = answering.await {
                match response.encode() {
                    Ok(bytes) => reply.send(bytes.into()),
                    Err(error) => tracing::error!(%error, "Cannot encode a response to another peer"),
                }
            }
            Event::Answered(kind)
        });
    }

    fn advance(&mut self, _: &mut Step<Event>) -> Option<Instant> {
        None
    }
}

/// Returns a query with the peer that has asked, which may have sent it through the peer `sender`.
fn read_query(bytes: &[u8], sender: &PeerId, own: &PeerId) -> Result<(PeerId, Query), WireError> {
    let unexpected = WireError::KindUnexpected(Kind::Query);
    match Query::decode(bytes)? {
        Query::Relay { from, to, query } if to == *own => {
            let relayed = Query::decode(&query)?;
            if !relayed.may_be_relayed() {
                return Err(unexpected);
            }
            Ok((from, relayed))
        }
        // A query is relayed only once.
        Query::Relay { from, .. } if from != *sender => Err(unexpected),
        query => Ok((sender.clone(), query)),
    }
}

/// Returns the response to a query of another peer; `None`: the query cannot be read or has no response, and the
/// other peer does not wait for one.
async fn answer(handles: Arc<Handles>, checker: ManualChecker, from: PeerId, query: Query) -> Option<QueryResponse> {
    let Handles {
        catalog,
        failover,
        alerts,
        shared_entries,
        addresses,
        discovery,
        limits,
        ..
    } = &*handles;
    let context = catalog.context();

    match query {
        Query::Value(hash) => Some(QueryResponse::Bytes(catalog.read_value(hash).await)),
        Query::Desired(etag) => Some(QueryResponse::Bytes(catalog.read_saved_desired(Etag::new(etag)).await)),
        Query::Text(hash) => Some(QueryResponse::Bytes(catalog.read_saved_text(TextHash::new(hash)).await)),
        Query::Write(write) => catalog.handle_forwarded_write(write).await.map(QueryResponse::Outcome),
        Query::Forward(request) => catalog.forward_to_leader(request).await,
        Query::Relay { ref to, .. } => context.pass_on(to.clone(), query.encode().ok()?.into()).await,
        Query::Electors(change) => encode_outcome(&catalog.change_electors_as_leader(change).await),
        Query::Drain(node) => Some(QueryResponse::Drain(context.local_drain_status(&node))),
        Query::Order(order) => encode_outcome(&failover.handle_order(parse_json(&order)?).await),
        Query::Measure(measure) => {
            let (node, measure) = parse_json(&measure)?;
            encode_outcome(&failover.handle_order(ExecutorRequest::Measure { node, measure }).await)
        }
        Query::Operate(operation) => encode_outcome(&failover.operate_as_leader(parse_json(&operation)?).await),
        Query::Report => encode_outcome(&failover.report().await),
        Query::Events => encode_outcome(&context.events.all()),
        Query::History(ask) => answer_history_query(&handles.history, parse_json(&ask)?)
            .await
            .map(QueryResponse::Outcome),
        Query::HistoryDirectory => encode_outcome(&handles.history.directory().await),
        Query::HistoryRecords(request) => Some(QueryResponse::Bytes(
            handles.history.read_records(parse_json(&request)?).await,
        )),
        Query::Speed(ask) => handles
            .speed_tests
            .handle_peer_request(from, &ask)
            .await
            .map(QueryResponse::Outcome),
        Query::Check(which) => encode_outcome(&checker.check_nodes(&context.view.load(), &parse_json(&which)?).await),
        Query::CheckAddress(check) => encode_outcome(&failover.check_here(&parse_json(&check)?).await),
        Query::Rebalance(spread) => encode_outcome(&context.rebalance_local(&parse_json(&spread)?).await),
        Query::Secrets(request) => encode_outcome(&shared_entries.handle_request(&from, parse_json(&request)?).await),
        Query::Addresses(request) => encode_outcome(&addresses.handle_request(from, parse_json(&request)?).await?),
        Query::Discovery(request) => encode_outcome(&discovery.handle_request(from, parse_json(&request)?)),
        Query::Limits(request) => encode_outcome(&limits.handle_request(from, &request)?),
        Query::Path(request) => {
            let ClusterHandles { trunks, link, .. } = handles.cluster.as_ref()?;
            encode_outcome(&trunks.handle_request(&**link, &from, &parse_json(&request)?))
        }
        Query::Requests(filter) => encode_outcome(&handles.own_failed_requests(&parse_json(&filter)?)),
        Query::Counters(selection) => encode_outcome(&handles.own_counters(parse_json(&selection)?)),
        Query::Settings(query) => encode_outcome(&handles.answer_settings_query(parse_json(&query)?).await?),
        Query::Purge(log) => encode_outcome(&handles.purges.apply(&parse_json(&log)?).await),
        Query::Traffic => encode_outcome(&alerts.status_report()),
        Query::Notice(notice) => encode_outcome(&alerts.send_notice_for_peer(parse_json(&notice)?).await),
    }
}

fn parse_json<T: DeserializeOwned>(json: &[u8]) -> Option<T> {
    serde_json::from_slice(json).ok()
}

fn encode_outcome(outcome: &impl Serialize) -> Option<QueryResponse> {
    serde_json::to_vec(outcome).ok().map(QueryResponse::Outcome)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use evenkeel_cluster::catalog::{AppliedCatalog, Author, CatalogChange, JsonObject};
    use evenkeel_cluster::election::{self, ElectionStore};
    use evenkeel_cluster::link::memory::SimulatedNetwork;
    use evenkeel_cluster::link::{Channel, Link, LinkEvent, LinkTiming, MessageTarget, PeerIdentity, PeerRequestError};
    use evenkeel_cluster::supervise::{ChildStatusBoard, Supervisor};
    use evenkeel_core::model::{Member, RegionName, ValueHash};
    use evenkeel_core::sys::Rng;

    use tokio::task::JoinSet;

    use super::*;
    use crate::peer::testing::idle_handles;

    #[test]
    fn a_query_is_relayed_once_and_never_with_secrets() {
        let [home, cloud, cellar] = ["home", "cloud", "cellar"].map(|id| id.parse::<PeerId>().unwrap());
        let relay = |query: Query| Query::Relay {
            from: home.clone(),
            to: cellar.clone(),
            query: query.encode().unwrap(),
        };
        let read = |query: Query, sender, own| read_query(&relay(query).encode().unwrap(), sender, own).ok();
        assert_eq!(
            read(Query::Events, &home, &cloud),
            Some((home.clone(), relay(Query::Events)))
        );
        assert_eq!(
            read(Query::Events, &cloud, &cellar),
            Some((home.clone(), Query::Events))
        );
        assert_eq!(read(Query::Events, &cellar, &cloud), None);
        assert_eq!(read(Query::Secrets(b"{}".to_vec()), &cloud, &cellar), None);
        assert_eq!(read(relay(Query::Events), &cloud, &cellar), None);
    }

    /// Sends requests to a peer whose catalog completes no writes.
    #[tokio::test(start_paused = true)]
    async fn waiting_writes_do_not_block_requests_for_values() {
        let network = SimulatedNetwork::new(7);
        let start = |id: &str| {
            let identity = PeerIdentity {
                cluster: "prod".parse().unwrap(),
                id: id.parse().unwrap(),
                region: "eu-west".parse().unwrap(),
                incarnation: 1,
            };
            network.start_peer(&identity, LinkTiming::LAN, None)
        };
        let ((client, _client_inboxes), (leader, inboxes)) = (start("ams"), start("waw"));
        let client = Arc::new(client);
        let to: PeerId = "waw".parse().unwrap();
        let mut events = client.events();
        client.send(
            MessageTarget::Address(leader.address()),
            Channel::Gossip,
            Bytes::from_static(b"greeting"),
        );
        while !matches!(events.next().await, LinkEvent::Up { .. }) {}

        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(ElectionStore::new(folder.path().to_path_buf()));
        let bytes = election::ClusterValue {
            body: b"the value".to_vec(),
            ..Default::default()
        }
        .encode()
        .unwrap();
        let hash = ValueHash::of(&bytes);
        store.write(hash, &bytes).unwrap();
        let own = Member {
            id: to.clone(),
            region: RegionName::default(),
        };
        // The catalog does not run, so each write waits until its timeout.
        let (handles, _catalog) = idle_handles(&PeerContext::new(own, AppliedCatalog::default()).0, folder.path());
        let supervisor = Supervisor::start(ChildStatusBoard::default(), Rng::from_seed(1))
            .await
            .unwrap();
        supervisor
            .add(peer_requests_child(&handles, inboxes.query))
            .await
            .unwrap();

        let write = handles.catalog.new_write(
            CatalogChange::Apply {
                desired: JsonObject::new(),
            },
            Author::new("ada"),
        );
        let write = serde_json::to_vec(&write).unwrap();
        let write = Bytes::from(Query::Write(write).encode().unwrap());
        let mut waiting = JoinSet::new();
        for _ in 0..2 * QUESTIONS_OF_A_KIND_MAX {
            let (client, to, write) = (Arc::clone(&client), to.clone(), write.clone());
            waiting.spawn(async move { client.ask(to, write, Duration::from_secs(4)).await });
        }
        // The first rejection shows that the limit of waiting writes is reached.
        assert_eq!(
            waiting.join_next().await.unwrap().unwrap(),
            Err(PeerRequestError::NotTaken)
        );
        let request = Query::Value(hash).encode().unwrap();
        let response = client
            .ask_at_once(to, request.into(), Duration::from_secs(1))
            .await
            .unwrap();
        assert_eq!(
            QueryResponse::decode(&response).unwrap(),
            QueryResponse::Bytes(Some(bytes))
        );
        supervisor.stop().await;
    }
}
