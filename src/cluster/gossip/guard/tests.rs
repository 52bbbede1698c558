use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatMessage, Deserializable, FailureDetectorConfig, spawn_chitchat,
};
use evenkeel_core::sys;
use proptest::prelude::*;
use tokio::sync::mpsc;

use super::*;

const REMEMBERED: Duration = Duration::from_secs(140);

/// Builds messages by hand, because chitchat writes only valid ones.
#[derive(Clone, Default)]
struct TestMessage(Vec<u8>);

impl TestMessage {
    fn message(kind: u8) -> Self {
        Self(vec![0x53, 0xb0, 0, kind])
    }

    fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn text(self, text: &str) -> Self {
        self.raw(&u16::try_from(text.len()).unwrap().to_le_bytes())
            .raw(text.as_bytes())
    }

    fn number(self, number: u64) -> Self {
        self.raw(&number.to_le_bytes())
    }

    fn id(self, id: &ChitchatId) -> Self {
        self.raw(&id.serialize_to_vec())
    }

    fn digest<'a>(self, ids: impl IntoIterator<Item = (&'a ChitchatId, u64)>) -> Self {
        let lines: Vec<_> = ids.into_iter().collect();
        let head = self.raw(&u16::try_from(lines.len()).unwrap().to_le_bytes());
        lines.into_iter().fold(head, |bytes, (id, heartbeat)| {
            bytes.id(id).number(heartbeat).number(0).number(9)
        })
    }

    fn node(self, id: &ChitchatId) -> Self {
        self.raw(&[0]).id(id).number(0).number(0)
    }

    fn value(self, key: &str, value: &str, version: u64) -> Self {
        self.raw(&[1]).text(key).text(value).number(version).raw(&[0])
    }

    fn last_version(self, version: u64) -> Self {
        self.raw(&[2]).number(version)
    }

    /// Adds a delta: the operations in compressed blocks, as chitchat writes them.
    fn delta(self, operations: &Self) -> Self {
        let blocks = operations.0.chunks(60_000).fold(self, |bytes, block| {
            let packed = zstd::bulk::compress(block, 0).unwrap();
            bytes
                .raw(&[1])
                .raw(&u16::try_from(packed.len()).unwrap().to_le_bytes())
                .raw(&packed)
        });
        blocks.raw(&[0])
    }

    fn syn<'a>(ids: impl IntoIterator<Item = (&'a ChitchatId, u64)>) -> Self {
        Self::message(0).digest(ids).text("evenkeel")
    }

    fn ack(operations: &Self) -> Self {
        Self::message(2).delta(operations)
    }
}

struct TestFilter {
    guard: MessageFilter,
    start: Instant,
}

impl TestFilter {
    fn new() -> Self {
        let start = sys::now();
        Self {
            guard: MessageFilter::new("evenkeel", &own(), REMEMBERED, start).unwrap(),
            start,
        }
    }

    fn filter_at(
        &mut self,
        seconds: u64,
        from: &str,
        bytes: &TestMessage,
    ) -> Result<FilteredMessage, GossipMessageError> {
        let now = self.start + Duration::from_secs(seconds);
        self.guard.filter(&from.parse().unwrap(), address(1), &bytes.0, now)
    }

    fn filter(&mut self, bytes: &TestMessage) -> Result<FilteredMessage, GossipMessageError> {
        self.filter_at(0, "p1", bytes)
    }

    /// Filters a delta, and returns how many of its ids and values were removed.
    fn count_left_out(&mut self, operations: &TestMessage) -> Result<u64, GossipMessageError> {
        let filtered = self.filter(&TestMessage::ack(operations))?;
        ChitchatMessage::deserialize(&mut &filtered.bytes[..]).unwrap();
        Ok(filtered.left_out)
    }
}

fn address(number: u32) -> SocketAddr {
    SocketAddr::from((std::net::Ipv4Addr::from(0x0a00_0000 + number), 7_940))
}

fn own() -> ChitchatId {
    ChitchatId::new("own", 1, address(0))
}

fn peer(name: &str) -> ChitchatId {
    ChitchatId::new(name, 1, address(1))
}

fn debug_text(filtered: &FilteredMessage) -> String {
    format!("{:?}", ChitchatMessage::deserialize(&mut &filtered.bytes[..]).unwrap())
}

#[test]
fn keys_that_would_crash_chitchat_are_rejected() {
    let mut filter = TestFilter::new();
    let p1 = peer("p1");
    assert_eq!(filter.filter(&TestMessage::syn([(&p1, 1)])).unwrap().left_out, 0);
    for key in ["région", "", "\u{1f980}", &"k".repeat(GOSSIP_KEY_BYTES_MAX + 1)] {
        assert_eq!(
            filter.count_left_out(&TestMessage::default().node(&p1).value(key, "x", 1)),
            Err(GossipMessageError::Key),
            "{key:?}"
        );
    }
    assert_eq!(
        filter.count_left_out(&TestMessage::default().node(&p1).value("region", "eu", 1)),
        Ok(0)
    );
}

#[test]
fn values_that_are_too_long_are_rejected() {
    let mut filter = TestFilter::new();
    let p1 = peer("p1");
    let value = |length: usize| TestMessage::default().node(&p1).value("page.1", &"v".repeat(length), 1);
    assert_eq!(filter.count_left_out(&value(GOSSIP_VALUE_BYTES_MAX)), Ok(0));
    let long = GOSSIP_VALUE_BYTES_MAX + 1;
    assert_eq!(
        filter.count_left_out(&value(long)),
        Err(GossipMessageError::Value(long))
    );
}

#[test]
fn decreasing_versions_are_rejected() {
    let mut filter = TestFilter::new();
    let p1 = peer("p1");
    let node = || TestMessage::default().node(&p1);
    for bad in [
        node().value("a", "x", 10).last_version(5),
        node().value("a", "x", 10).value("b", "x", 10),
        node().value("a", "x", 0),
        node().last_version(5).value("a", "x", 10),
        node().last_version(5).last_version(6),
        TestMessage::default().value("a", "x", 1),
        TestMessage::default().last_version(1),
    ] {
        assert!(matches!(
            filter.count_left_out(&bad),
            Err(GossipMessageError::Malformed(_))
        ));
    }
    assert_eq!(filter.count_left_out(&node().last_version(5)), Ok(0));
    assert_eq!(filter.count_left_out(&node()), Ok(0));
}

#[test]
fn invalid_peer_names_and_addresses_are_rejected() {
    let mut filter = TestFilter::new();
    let named = |name: &str| ChitchatId::new(name, 1, address(1));
    let at = |address: &str| ChitchatId::new("p1", 1, address.parse().unwrap());
    for id in [
        named(""),
        named("P1"),
        named("p 1"),
        named(&"p".repeat(64)),
        named("pé"),
    ] {
        assert_eq!(
            filter.filter(&TestMessage::syn([(&id, 1)])).unwrap_err(),
            GossipMessageError::Name
        );
        assert_eq!(
            filter.count_left_out(&TestMessage::default().node(&id)),
            Err(GossipMessageError::Name)
        );
    }
    for id in [
        at("0.0.0.0:1"),
        at("10.0.0.1:0"),
        at("224.0.0.1:7940"),
        at("[::]:7940"),
        at("[ff02::1]:7940"),
    ] {
        let refused = GossipMessageError::Address(id.gossip_advertise_addr);
        assert_eq!(filter.filter(&TestMessage::syn([(&id, 1)])).unwrap_err(), refused);
        assert_eq!(filter.count_left_out(&TestMessage::default().node(&id)), Err(refused));
    }
    assert_eq!(
        filter
            .filter(&TestMessage::syn([(&at("[fd00::1]:7940"), 1)]))
            .unwrap()
            .left_out,
        0
    );
}

#[test]
fn messages_of_another_cluster_are_rejected() {
    let mut filter = TestFilter::new();
    assert_eq!(
        filter
            .filter(&TestMessage::message(0).digest([]).text("other"))
            .unwrap_err(),
        GossipMessageError::Cluster
    );
    assert_eq!(
        filter.filter(&TestMessage::message(3)).unwrap_err(),
        GossipMessageError::Cluster
    );
}

#[test]
fn malformed_messages_are_unreadable() {
    let mut filter = TestFilter::new();
    let whole = TestMessage::message(1)
        .digest([(&peer("p1"), 1)])
        .delta(&TestMessage::default().node(&peer("p1")));
    assert_eq!(filter.filter(&whole).unwrap().left_out, 0);
    for length in 0..whole.0.len() {
        let refused = filter.filter(&TestMessage(whole.0[..length].to_vec())).unwrap_err();
        assert!(refused.is_unreadable(), "{length} bytes: {refused}");
    }
    for bad in [
        whole.clone().raw(&[0]),
        TestMessage::message(4),
        TestMessage(vec![0x53, 0xb1, 0, 3]),
        TestMessage(vec![0x53, 0xb0, 1, 3]),
        TestMessage::message(2).raw(&[3, 0, 0, 0]),
        TestMessage::message(2).raw(&[1, 4, 0]).raw(b"none").raw(&[0]),
        TestMessage::ack(&TestMessage::default().raw(&[3])),
        TestMessage::ack(
            &TestMessage::default()
                .node(&peer("p1"))
                .raw(&[1])
                .text("a")
                .text("x")
                .number(1)
                .raw(&[3]),
        ),
    ] {
        assert!(filter.filter(&bad).unwrap_err().is_unreadable());
    }
}

#[test]
fn a_decompression_bomb_is_rejected_and_uses_little_memory() {
    let mut filter = TestFilter::new();
    let block = zstd::bulk::compress(&vec![b'x'; 65_000], 0).unwrap();
    let block_message = TestMessage::default()
        .raw(&[1])
        .raw(&u16::try_from(block.len()).unwrap().to_le_bytes())
        .raw(&block);
    let bomb = TestMessage::message(2)
        .raw(&block_message.0.repeat(70_000 / block_message.0.len()))
        .raw(&[0]);
    assert!(bomb.0.len() <= 70_004);
    assert_eq!(filter.filter(&bomb).unwrap_err(), GossipMessageError::Unpacked);
    assert!(filter.guard.unpacked.capacity() <= 2 * BLOCK_BYTES_MAX);
    // This single block decompresses to more than a block may hold.
    let large = zstd::bulk::compress(&vec![0; 70_000], 0).unwrap();
    let large = TestMessage::message(2)
        .raw(&[1])
        .raw(&u16::try_from(large.len()).unwrap().to_le_bytes())
        .raw(&large);
    assert!(filter.filter(&large.raw(&[0])).unwrap_err().is_unreadable());
}

#[test]
fn invented_ids_are_limited_and_do_not_displace_real_peers() {
    let mut filter = TestFilter::new();
    let existing = peer("known");
    filter.filter(&TestMessage::syn([(&existing, 1)])).unwrap();
    let mut left_out = 0;
    for batch in 0..10 {
        let ids: Vec<ChitchatId> = (0..300)
            .map(|number| peer(&format!("ghost-{batch}-{number}")))
            .collect();
        left_out += filter
            .filter(&TestMessage::syn(ids.iter().map(|id| (id, 1))))
            .unwrap()
            .left_out;
    }
    assert_eq!(filter.guard.ids.len(), INDIRECT_IDS_MAX);
    assert_eq!(left_out, 3_000 + 1 - INDIRECT_IDS_MAX as u64);

    // Known peers pass, and new ones do if they are the sender, even in a message with invented ids.
    let (new, ghost) = (peer("new"), peer("ghost"));
    let filtered = filter
        .filter_at(
            0,
            "new",
            &TestMessage::syn([(&existing, 2), (&new, 1), (&ghost, 1), (&own(), 1)]),
        )
        .unwrap();
    assert_eq!(filtered.left_out, 1);
    let text = debug_text(&filtered);
    assert!(
        text.contains("known") && text.contains("new") && text.contains("own") && !text.contains("ghost"),
        "{text}"
    );

    // A sender that invents incarnations of itself gets only a few.
    let starts: Vec<ChitchatId> = (0..100)
        .map(|start| ChitchatId::new("liar", start, address(1)))
        .collect();
    let left_out = filter
        .filter_at(0, "liar", &TestMessage::syn(starts.iter().map(|id| (id, 1))))
        .unwrap()
        .left_out;
    assert_eq!(left_out, 100 - STARTS_MAX as u64);

    // Silent ids are forgotten, and those with a rising heartbeat are not.
    filter
        .filter_at(100, "p1", &TestMessage::syn([(&existing, 3)]))
        .unwrap();
    filter.filter_at(150, "p1", &TestMessage::syn([(&ghost, 1)])).unwrap();
    assert_eq!(filter.guard.ids.len(), 2);
}

#[test]
fn a_new_peer_passes_on_only_the_ids_that_it_has_seen_alive() {
    let seed = ChitchatId::new("p1", 1, address(1));
    let [dead, living] = ["dead", "living"].map(peer);
    let digest = |of_dead, of_living| TestMessage::syn([(&seed, 5), (&dead, of_dead), (&living, of_living)]);

    let mut first = TestFilter::new();
    first.filter(&digest(70, 8)).unwrap();
    first.filter(&digest(70, 9)).unwrap();
    let mut sent = digest(70, 9);
    first.guard.clear_unconfirmed_heartbeats(&mut sent.0);
    assert_eq!(sent.0, digest(0, 9).0);

    let at_next = TestFilter::new().filter(&sent).unwrap();
    assert_eq!(at_next.bytes, TestMessage::syn([(&seed, 5), (&living, 9)]).0);
    assert_eq!(at_next.left_out, 0);

    // A peer that knows the dead id learns which of its values the sender has.
    assert_eq!(first.filter(&sent).unwrap().bytes, sent.0);
}

#[test]
fn keys_and_bytes_of_peers_are_limited_and_the_rest_is_accepted() {
    let mut filter = TestFilter::new();
    let (p1, p2) = (peer("p1"), peer("p2"));
    filter.filter(&TestMessage::syn([(&p1, 1), (&p2, 1)])).unwrap();
    let keys = GOSSIP_KEYS_PER_PEER_MAX as u64 + 44;
    let many = (1..=keys).fold(TestMessage::default().node(&p1), |bytes, at| {
        bytes.value(&format!("k{at}"), "x", at)
    });
    assert_eq!(
        filter.count_left_out(&many.clone().node(&p2).value("region", "eu", 1)),
        Ok(44)
    );
    assert_eq!(filter.count_left_out(&many), Ok(44), "values of known keys may change");

    let long = "v".repeat(GOSSIP_VALUE_BYTES_MAX);
    let ids: Vec<ChitchatId> = (0..INDIRECT_IDS_MAX - 2)
        .map(|number| peer(&format!("ghost-{number}")))
        .collect();
    filter.filter(&TestMessage::syn(ids.iter().map(|id| (id, 1)))).unwrap();
    let mut left_out = 0;
    for (id, half) in ids.iter().flat_map(|id| [(id, 0_u64), (id, 1)]) {
        let values = (1..=100).fold(TestMessage::default().node(id), |bytes, at| {
            bytes.value(&format!("k{half}-{at}"), &long, 100 * half + at)
        });
        left_out += filter.count_left_out(&values).unwrap();
    }
    assert!(left_out > 0);
    let guard = &filter.guard;
    let summed: usize = guard
        .ids
        .values()
        .flat_map(|peer| &peer.keys)
        .map(|(key, longest)| key.len() + longest)
        .sum();
    assert_eq!(summed, guard.held_bytes);
    assert!(
        (GOSSIP_HELD_BYTES_MAX - 10_000..=GOSSIP_HELD_BYTES_MAX).contains(&guard.held_bytes),
        "{}",
        guard.held_bytes
    );
    filter
        .filter_at(REMEMBERED.as_secs(), "p1", &TestMessage::syn([]))
        .unwrap();
    assert_eq!(filter.guard.held_bytes, 0);
}

#[test]
fn values_of_this_peer_are_accepted_from_no_other_peer() {
    let mut filter = TestFilter::new();
    let p1 = peer("p1");
    filter.filter(&TestMessage::syn([(&p1, 1), (&own(), 7)])).unwrap();
    let about_both = TestMessage::default()
        .node(&own())
        .value("region", "mars", u64::MAX)
        .node(&p1)
        .value("region", "eu", 1)
        .node(&peer("unknown"))
        .last_version(3);
    let filtered = filter.filter(&TestMessage::ack(&about_both)).unwrap();
    let text = debug_text(&filtered);
    assert!(
        text.contains("eu") && !text.contains("mars") && !text.contains("own"),
        "{text}"
    );
    assert_eq!(
        filtered.left_out, 0,
        "values of this peer are dropped without being counted"
    );
}

/// The sender and the content of a message.
type SentMessage = (ChitchatId, Vec<u8>);

/// Transports messages between the peers of a test, each through the filter of its receiver.
struct MemoryTransport {
    own: ChitchatId,
    inboxes: Arc<Mutex<BTreeMap<SocketAddr, mpsc::Sender<SentMessage>>>>,
    message_sizes: Arc<Mutex<Vec<usize>>>,
}

struct MemorySocket {
    transport: MemoryTransport,
    inbox: mpsc::Receiver<SentMessage>,
    guard: MessageFilter,
}

#[async_trait]
impl Transport for MemoryTransport {
    async fn open(&self, listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let (sender, inbox) = mpsc::channel(1_000);
        self.inboxes.lock().unwrap().insert(listen, sender);
        let transport = Self {
            own: self.own.clone(),
            inboxes: Arc::clone(&self.inboxes),
            message_sizes: Arc::clone(&self.message_sizes),
        };
        let guard = MessageFilter::new("evenkeel", &self.own, REMEMBERED, sys::now())?;
        Ok(Box::new(MemorySocket {
            transport,
            inbox,
            guard,
        }))
    }
}

#[async_trait]
impl Socket for MemorySocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let inbox = self.transport.inboxes.lock().unwrap().get(&to).cloned();
        if let Some(inbox) = inbox {
            inbox.try_send((self.transport.own.clone(), message.serialize_to_vec()))?;
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let (from, bytes) = self.inbox.recv().await.unwrap();
        let from_peer = from.node_id.parse().unwrap();
        let filtered = self
            .guard
            .filter(&from_peer, from.gossip_advertise_addr, &bytes, sys::now())
            .unwrap();
        assert_eq!(filtered.left_out, 0);
        self.transport.message_sizes.lock().unwrap().push(bytes.len());
        Ok((
            from.gossip_advertise_addr,
            ChitchatMessage::deserialize(&mut &filtered.bytes[..]).unwrap(),
        ))
    }
}

async fn wait_until(peers: &[ChitchatHandle], is_met: impl Fn(&chitchat::Chitchat) -> bool) {
    loop {
        let mut left = 0;
        for peer in peers {
            let chitchat = peer.chitchat();
            left += usize::from(!is_met(&*chitchat.lock().await));
        }
        if left == 0 {
            return;
        }
        tokio::time::advance(Duration::from_millis(10)).await;
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn messages_of_real_peers_pass_unchanged() {
    let (inboxes, message_sizes) = (Arc::default(), Arc::<Mutex<Vec<usize>>>::default());
    let mut peers = Vec::new();
    for number in 1..=3 {
        let own = ChitchatId::new(format!("p{number}"), 1, address(number));
        let transport = MemoryTransport {
            own: own.clone(),
            inboxes: Arc::clone(&inboxes),
            message_sizes: Arc::clone(&message_sizes),
        };
        let config = ChitchatConfig {
            listen_addr: own.gossip_advertise_addr,
            chitchat_id: own,
            cluster_id: "evenkeel".to_owned(),
            gossip_interval: Duration::from_millis(100),
            seed_nodes: vec![address(1).to_string()],
            failure_detector_config: FailureDetectorConfig::default(),
            marked_for_deletion_grace_period: Duration::from_secs(2),
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        peers.push(
            spawn_chitchat(config, vec![("region".to_owned(), "eu".to_owned())], &transport)
                .await
                .unwrap(),
        );
    }
    let mut rng = sys::Rng::from_seed(1);
    for peer in &peers {
        let chitchat = peer.chitchat();
        let mut chitchat = chitchat.lock().await;
        for page in 0..evenkeel_core::model::bounds::HEARD_PAGES_MAX {
            let text: String = (0..1_500).map(|_| char::from(b'a' + (rng.bits() % 26) as u8)).collect();
            chitchat.self_node_state().set(format!("page.{page}"), text);
        }
    }
    wait_until(&peers, |chitchat| {
        let pages = chitchat.node_states().values().map(|state| state.key_values().count());
        pages.clone().count() == 3 && pages.sum::<usize>() == 3 * 129
    })
    .await;
    for peer in &peers {
        let chitchat = peer.chitchat();
        let mut chitchat = chitchat.lock().await;
        (0..100).for_each(|page| chitchat.self_node_state().delete(&format!("page.{page}")));
    }
    // Wait until the deleted keys are forgotten, too.
    wait_until(&peers, |chitchat| {
        chitchat
            .node_states()
            .values()
            .all(|state| state.key_values_including_deleted().count() == 29)
    })
    .await;
    let message_sizes = message_sizes.lock().unwrap();
    let most = message_sizes.iter().max();
    assert!(
        most.is_some_and(|bytes| *bytes > 50_000),
        "the messages must include full deltas: {most:?}"
    );
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(kind in 0..5_u8, bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let mut filter = TestFilter::new();
        let _ = filter.filter(&TestMessage(bytes.clone()));
        let _ = filter.filter(&TestMessage::message(kind).raw(&bytes));
        let _ = filter.filter(&TestMessage::ack(&TestMessage(bytes.clone())));
        let _ = filter.filter(&TestMessage::ack(&TestMessage::default().node(&peer("p1")).raw(&bytes)));
        prop_assert!(filter.guard.ids.len() <= GOSSIP_IDS_MAX);
    }

    #[test]
    fn corrupt_messages_do_not_panic(at in 0..200_usize, with in any::<u8>(), cut in 0..400_usize) {
        let mut filter = TestFilter::new();
        let (p1, p2) = (peer("p1"), peer("p2"));
        let operations = TestMessage::default().node(&p1).value("region", "eu", 1).value("api", "x", 2);
        let operations = operations.node(&p2).last_version(4);
        let mut plain = TestMessage::message(1).digest([(&p1, 1), (&p2, 2)]).raw(&[2]);
        plain = plain.raw(&u16::try_from(operations.0.len()).unwrap().to_le_bytes()).raw(&operations.0).raw(&[0]);
        let at = at % plain.0.len();
        plain.0[at] = with;
        plain.0.truncate(cut);
        if let Ok(filtered) = filter.filter(&plain) {
            prop_assert!(filtered.bytes.len() <= plain.0.len());
        }
    }
}
