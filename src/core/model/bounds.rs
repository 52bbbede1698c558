//! Fixed limits on what clients, peers and users may send, store or request, with their units in their names. Limits
//! that only one file needs may be in that file instead.

use std::num::NonZeroU32;
use std::time::Duration;

/// Maximum length of an id or name, in bytes.
pub const ID_BYTES_MAX: usize = 63;
/// Time after which the cache no longer uses a response that no node has confirmed, whatever its lifetime is.
pub const CACHE_KEPT_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Maximum number of pools in a catalog.
pub const POOLS_MAX: usize = 1_024;
/// Maximum number of nodes in a catalog, over all pools.
pub const NODES_MAX: usize = 10_000;
/// Maximum number of regions with settings in a catalog.
pub const REGIONS_MAX: usize = 256;
/// Maximum number of client address ranges of a region.
pub const REGION_CLIENTS_MAX: usize = 4_096;
/// Maximum number of servers in a catalog.
pub const SERVERS_MAX: usize = 10_000;
/// Maximum number of servers listed with a plan: those that were probed, and some that were excluded, with the reason.
pub const CANDIDATES_TOLD_MAX: usize = 24;
/// Maximum number of labels of a server.
pub const LABELS_MAX: usize = 32;
/// Maximum length of the name of a label, and of its value, in bytes.
pub const LABEL_BYTES_MAX: usize = 256;
/// Maximum number of running and abandoned plans to move, start or stop nodes. Another plan ends an abandoned one.
pub const PLANS_MAX: usize = 64;
/// Maximum number of finished plans to move, start or stop nodes that the catalog keeps.
pub const ATTEMPTS_MAX: usize = 64;
/// Maximum number of moves of a node whose times are kept. This is also the highest allowed limit of moves per hour.
pub const MOVES_KEPT_MAX: usize = 60;
/// Maximum length of a reason or observation in the catalog, in bytes.
pub const REASON_BYTES_MAX: usize = 512;
/// Maximum number of events that a peer keeps in memory.
pub const EVENTS_KEPT_MAX: usize = 1_024;
/// Maximum number of speed test results that a peer keeps in memory.
pub const SPEED_TESTS_KEPT_MAX: usize = 16_384;
/// Maximum number of endpoints to which a speed test measures the latency.
pub const SPEED_ENDPOINTS_MAX: usize = 16;
/// Maximum length of the URL of an endpoint or download of a speed test, in bytes.
pub const SPEED_TARGET_BYTES_MAX: usize = 1_024;
/// Maximum number of events that wait to be written to the history.
pub const EVENTS_UNWRITTEN_MAX: usize = 16 * 1_024;
/// Maximum number of peers' votes that are listed with the cluster's verdict about a node.
pub const VOTES_TOLD_MAX: usize = 16;
/// Maximum number of intervals whose samples wait to be written to the history.
pub const SAMPLES_WAITING_MAX: usize = 8;
/// Maximum size of a value in the history, in bytes.
pub const HISTORY_VALUE_BYTES_MAX: usize = 4 * 1024 - 64;
/// Maximum size of a value in the history after decompression, in bytes.
pub const HISTORY_RECORD_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of history records that are not known to be on disk yet, in bytes.
pub const HISTORY_HELD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a window of the history, in bytes. A window is a folder with the records of a period.
pub const HISTORY_WINDOW_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Minimum size of a window of the history, in bytes.
pub const HISTORY_WINDOW_BYTES_MIN: u64 = 1024 * 1024;
/// Maximum number of history windows that stay open. More are open only while they are read.
pub const HISTORY_OPEN_MAX: usize = 6;
/// Maximum memory of the completed history windows that stay open when another is opened, in bytes.
pub const HISTORY_OPEN_BYTES_MAX: u64 = 10 * 1024 * 1024;
/// Maximum number of damaged history windows that are kept for inspection.
pub const HISTORY_DAMAGED_MAX: usize = 3;
/// Maximum number of items in a peer's response to a history query.
pub const HISTORY_ITEMS_MAX: usize = 4_096;
/// Maximum number of history queries that a peer handles at the same time.
pub const HISTORY_QUESTIONS_MAX: usize = 4;
/// Maximum number of operator requests that wait in the queue of failover, and of speed tests.
pub const OPERATIONS_WAITING_MAX: usize = 64;
/// Maximum number of floating addresses of a peer.
pub const FLOATING_ADDRESSES_MAX: usize = 32;
/// Maximum number of `[[list]]` sections of a peer.
pub const LISTS_MAX: usize = 16;
/// Maximum number of addresses and ranges in a list.
pub const LIST_ENTRIES_MAX: usize = 50_000;
/// Maximum number of bans. Beyond that, those end early that would end first.
pub const BANS_MAX: usize = 10_000;
/// Maximum duration of a ban.
pub const BAN_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Maximum number of clients in a report to the other peers, for rate limits and for connection limits.
pub const SHARED_KEYS_MAX: usize = 32_768;
/// Maximum number of `[[discover]]` sections of a peer.
pub const SOURCES_MAX: usize = 16;
/// Maximum number of instances and servers from the sources of one peer, and of its registrations for one pool.
pub const DISCOVERED_MAX: usize = 2_000;
/// Maximum number of drivers of a peer.
pub const DRIVERS_MAX: usize = 64;
/// Maximum number of arguments in a driver's command, and of variables in its environment.
pub const DRIVER_TEXTS_MAX: usize = 256;
/// Maximum length of an argument or environment variable of a driver's command, in bytes.
pub const DRIVER_TEXT_BYTES_MAX: usize = 4 * 1024;
/// Maximum length of a message from a command or driver, in characters.
pub const WORDS_CHARS_MAX: usize = 500;
/// Maximum number of webhooks and commands that a peer has for notifications, and of receivers of an alert.
pub const RECEIVERS_MAX: usize = 64;
/// Maximum number of active alerts. More problems cause no alerts until others are over.
pub const ALERTS_MAX: usize = 512;
/// Maximum number of active silences.
pub const SILENCES_MAX: usize = 256;
/// Maximum number of nodes or peers that an alert lists. The others are only counted.
pub const ALERT_NAMES_MAX: usize = 16;
/// Maximum number of routes in a catalog.
pub const ROUTES_MAX: usize = 10_000;
/// Maximum number of values of a route condition.
pub const ROUTE_VALUES_MAX: usize = 64;
/// Maximum number of `[[site.path]]` in one site.
pub const PATHS_PER_SITE_MAX: usize = 256;
/// Maximum depth of nested route conditions (`any` and `not`).
pub const CONDITIONS_DEPTH_MAX: usize = 3;
/// Maximum number of wildcards (`*`) in a pattern of a route.
pub const PATTERN_STARS_MAX: usize = 8;
/// Maximum number of regular expressions in a catalog.
pub const REGEXES_MAX: usize = 1_000;
/// Maximum length of a regular expression.
pub const REGEX_BYTES_MAX: usize = 1_024;
/// Maximum size of a compiled regular expression, and of the cache that a worker has for it.
pub const REGEX_MEMORY_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a pattern for the value of a header, cookie or query parameter, in bytes.
pub const TEXT_PATTERN_BYTES_MAX: usize = 1_024;
/// Maximum number of headers that a route removes, of those that it sets, and of those that it adds.
pub const FIELD_CHANGES_MAX: usize = 32;
/// Maximum length of a route's text with placeholders, such as `https://{host}{target}`, in bytes.
pub const TEMPLATE_BYTES_MAX: usize = 4 * 1024;
/// Maximum length of a host name, in bytes (RFC 1035 section 2.3.4).
pub const HOST_BYTES_MAX: usize = 255;
/// Maximum size of a fixed response of a route, in bytes.
pub const FIXED_ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of the name of a session cookie, in bytes.
pub const COOKIE_NAME_BYTES_MAX: usize = 64;
/// Maximum length of the path of a session cookie, in bytes.
pub const COOKIE_PATH_BYTES_MAX: usize = 255;
/// Maximum length of the domain of a session cookie, in bytes.
pub const COOKIE_DOMAIN_BYTES_MAX: usize = 253;
/// Maximum size of a GeoIP file, in bytes.
pub const GEOIP_FILE_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Maximum number of requests per second, minute or hour of a rate limit, and maximum size of its burst.
pub const RATE_MAX: u32 = 1_000_000;
/// Maximum time until the full burst of a rate limit is available again.
pub const BURST_REFILL_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of concurrent requests that the connection limit of a route may allow.
pub const CONNECTION_LIMIT_MAX: u32 = 1_000_000;
/// Maximum number of clients or header values for which a peer keeps the state of rate limits.
pub const RATE_KEYS_MAX: usize = 1 << 21;
/// Maximum number of clients or header values with active requests that connection limits count.
pub const IN_FLIGHT_KEYS_MAX: usize = 1 << 21;
/// Maximum memory for the state of all rate limits and connection limits, in bytes.
pub const LIMITER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum length of a value in an access log line, in bytes. Longer values are truncated.
pub const LOG_FIELD_BYTES_MAX: usize = 2 * 1024;
/// Maximum length of an access log format, in bytes.
pub const LOG_FORMAT_BYTES_MAX: usize = 4 * 1024;
/// Maximum number of placeholders in an access log format.
pub const LOG_PLACEHOLDERS_MAX: usize = 48;
/// Maximum number of access log lines that wait to be written. Further lines are dropped.
pub const LOG_LINES_WAITING_MAX: usize = 16 * 1024;
/// Maximum size of log lines that wait to be written, in bytes, for each access log and for the log of the peer.
pub const LOG_BYTES_WAITING_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of requests whose spans wait to be sent to the trace collector. Spans of further requests are
/// dropped.
pub const TRACES_WAITING_MAX: usize = 2_048;
/// Maximum number of responses that a worker compresses at the same time. Further responses are sent uncompressed.
pub const COMPRESSIONS_PER_WORKER_MAX: usize = 256;
/// Maximum number of media types in the compression settings of a listener.
pub const COMPRESSED_TYPES_MAX: usize = 64;
/// Maximum number of error pages of a listener.
pub const ERROR_PAGES_MAX: usize = 64;
/// Maximum size of an error page, in bytes.
pub const ERROR_PAGE_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of folders from which a peer serves files. Each site may have a folder in place of a pool.
pub const FOLDERS_MAX: usize = POOLS_MAX;
/// Maximum number of listeners of a peer.
pub const LISTENERS_MAX: usize = 256;
/// Maximum number of IP addresses that a peer uses for a node's host name, and of SRV records for the name of a
/// service.
pub const ADDRESSES_PER_NODE_MAX: usize = 64;
/// Maximum size of a settings file, in bytes.
pub const SETTINGS_FILE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of the head of a request or response, in bytes: start line and headers together.
pub const HEAD_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of headers in a message, and of fields in a trailer section. Some applications send a `Set-Cookie` or
/// `Link` header for each item, and nginx has no such limit.
pub const HEAD_FIELDS_MAX: usize = 256;
/// Maximum number of concurrent streams of an HTTP/2 connection to a node, and the default for those of clients.
pub const H2_STREAMS_MAX: u32 = 100;
/// First flow-control window of an HTTP/2 stream, in bytes: what the other side may send before the peer has processed
/// it. A stream gets at most one window per round trip, so the window grows on a long and fast line.
pub const H2_STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// Maximum size to which the window of an HTTP/2 stream grows, in bytes.
pub const H2_STREAM_WINDOW_BYTES_MAX: u32 = 8 * 1024 * 1024;
/// Maximum growth of the windows of all HTTP/2 streams of a process together, in bytes.
pub const H2_WINDOW_GROWTH_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Flow-control window of an HTTP/2 connection, in bytes. It is raised as data arrives, so that streams with a slow
/// node do not block the others.
pub const H2_CONNECTION_WINDOW_BYTES: u32 = H2_STREAMS_MAX * H2_STREAM_WINDOW_BYTES;
/// Maximum size of the data of an HTTP/2 stream that waits while earlier frames are written, in bytes.
pub const H2_SEND_BUFFER_BYTES: usize = 64 * 1024;
/// Maximum size of the data of all streams of an HTTP/2 connection that waits like this, in bytes.
pub const H2_OUTPUT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of PING, SETTINGS, PRIORITY, RST_STREAM and unknown frames that an HTTP/2 client may send at once.
pub const H2_IDLE_FRAMES_MAX: u32 = 1_000;
/// Number of PING, SETTINGS, PRIORITY, RST_STREAM and unknown frames that an HTTP/2 client may send per second in the
/// long run.
pub const H2_IDLE_FRAMES_PER_S: u32 = 100;
/// Number of PING, SETTINGS, PRIORITY, RST_STREAM and unknown frames that an HTTP/2 client may additionally send for
/// each frame of a response.
pub const H2_IDLE_FRAMES_PER_RESPONSE_FRAME: u32 = 4;
/// Maximum number of options in the `Connection` headers of a message. Each option is searched among all headers.
pub const CONNECTION_OPTIONS_MAX: usize = 32;
/// Maximum length of a request target, in bytes.
pub const TARGET_BYTES_MAX: usize = 8 * 1024;
/// Maximum size of a trailer section, in bytes.
pub const TRAILER_BYTES_MAX: usize = 8 * 1024;
/// Maximum size of the extensions of a chunk, in bytes. They are read and ignored.
pub const CHUNK_EXTENSION_BYTES_MAX: usize = 256;
/// Maximum number of informational (1xx) responses that a node may send before the final one.
pub const INTERIM_ANSWERS_MAX: usize = 16;
/// Size of the buffer for data that is relayed in one direction of a connection, in bytes.
pub const RELAY_BUFFER_BYTES: usize = 64 * 1024;
/// Size of the buffer for relayed data while both client and node are fast, in bytes.
pub const BULK_BUFFER_BYTES: usize = 256 * 1024;
/// Maximum size of a response to an external authorization request, in bytes.
pub const EXTERNAL_CHECK_ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of headers that an external authorization response may add to a request.
pub const EXTERNAL_CHECK_FIELDS_MAX: usize = 32;
/// Maximum number of mirrored requests that a worker sends at the same time. Further requests are not mirrored, only
/// counted.
pub const MIRRORS_MAX: usize = 256;
/// Maximum size of a PROXY header of version 2 with its extra fields, in bytes.
pub const PROXY_HEADER_BYTES_MAX: usize = 8 * 1024;
/// Maximum memory of all request bodies together that a process reads before it picks a node, in bytes. Further
/// bodies wait on the disk.
pub const BODY_BUFFERS_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum memory of all responses together that a process holds for clients that do not read them, in bytes.
pub const STALLED_RESPONSES_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// Maximum size of the part of one response that a peer reads ahead of its client.
pub const RESPONSE_BUFFER_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The same for all responses to one client.
pub const CLIENT_BUFFERS_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// The same for all responses of a peer.
pub const PEER_BUFFERS_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// The free space that buffers leave on the disk of the data folder, for votes and the catalog.
pub const DISK_RESERVE_BYTES: u64 = 1024 * 1024 * 1024;
/// Maximum size of a request body that is kept for a retry of an idempotent request, in bytes.
pub const REPLAY_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of peers in a cluster.
pub const PEERS_MAX: usize = 128;
/// Maximum number of its own pauses in a row after which a peer waits longer for another one.
pub const PAUSES_EXCUSED_MAX: u8 = 3;
/// Maximum number of gossip pages with which a peer reports its observations of nodes.
pub const HEARD_PAGES_MAX: usize = 128;
/// Maximum number of nodes in a gossip page with observations.
pub const OBSERVATIONS_PER_PAGE_MAX: usize = 192;
/// Maximum number of nodes in a hint, a message about nodes that have just failed.
pub const HINT_NODES_MAX: usize = 128;
/// Maximum number of health checks that run at the same time.
pub const CHECKS_IN_FLIGHT_MAX: usize = 512;
/// Maximum number of events that wait to be applied to the view, the routing state of a peer.
pub const VIEW_EVENTS_MAX: usize = 4_096;
/// Maximum number of health checks of a pool.
pub const CHECKS_PER_POOL_MAX: usize = 8;
/// Maximum size of a response that a health check reads, in bytes.
pub const CHECK_ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of clients that follow the event stream of a peer's API.
pub const API_STREAMS_MAX: usize = 64;
/// Maximum number of users and tokens of a peer's API.
pub const API_USERS_MAX: usize = 256;
/// Maximum number of users of sites and proxies together, including those that were removed within a year.
pub const USERS_MAX: usize = 2_000;
/// Maximum number of users, and of groups, that one login names.
pub const LOGIN_NAMES_MAX: usize = 256;
/// Maximum number of OpenID providers of a peer, and of its issuers of tokens.
pub const PROVIDERS_MAX: usize = 16;
/// Maximum number of connections to the API.
pub const API_CONNECTIONS_MAX: usize = 256;
/// Maximum number of connections to the API from one client address.
pub const API_CONNECTIONS_OF_ONE_MAX: NonZeroU32 = NonZeroU32::new(64).unwrap();
/// Maximum number of names for which a peer answers DNS queries.
pub const DNS_NAMES_MAX: usize = 1_024;
/// Maximum number of addresses in a DNS answer.
pub const DNS_ADDRESSES_PER_ANSWER_MAX: usize = 8;
/// Maximum number of TCP connections for DNS queries.
pub const DNS_CONNECTIONS_MAX: usize = 256;
/// Maximum number of TCP connections for DNS queries from one client address.
pub const DNS_CONNECTIONS_OF_ONE_MAX: NonZeroU32 = NonZeroU32::new(32).unwrap();
/// Maximum number of addresses at which clients reach a peer.
pub const PUBLIC_ADDRESSES_MAX: usize = 16;
/// Maximum size of a request body for the API, in bytes.
pub const API_BODY_BYTES_MAX: usize = VALUE_BODY_BYTES_MAX + 64 * 1024;
/// Maximum number of seeds: addresses at which a peer looks for its cluster.
pub const SEEDS_MAX: usize = 64;
/// Maximum size of a gossiped value, in bytes. A value that does not fit a message would block all later keys of its
/// peer.
pub const GOSSIP_VALUE_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of containers that a peer reports to others, and that the catalog records for each peer.
pub const LOCATED_CONTAINERS_MAX: usize = 1_000;
/// Maximum number of gossip keys that are read for each peer.
pub const GOSSIP_KEYS_PER_PEER_MAX: usize = 256;
/// Maximum length of a gossip key, in bytes.
pub const GOSSIP_KEY_BYTES_MAX: usize = 64;
/// Maximum number of peer incarnations that gossip keeps. Each restart of a peer leaves one behind until it is removed.
pub const GOSSIP_IDS_MAX: usize = 4 * PEERS_MAX;
/// Maximum size of a gossip message after decompression, in bytes. Full messages of real peers are much smaller,
/// because peers report nearly the same about the same nodes.
pub const GOSSIP_UNPACKED_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of all gossip keys and values of all peers, in bytes.
pub const GOSSIP_HELD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum bandwidth of the gossip rounds that a peer starts and of its responses, in bytes per second.
pub const GOSSIP_BYTES_PER_SECOND_MAX: u32 = 512 * 1024;
/// Maximum number of nodes for which a peer gossips its active requests. The busiest ones are selected.
pub const LOADS_PER_PEER_MAX: usize = 48;
/// Maximum number of regions for which a peer reports its request rate. The busiest ones are selected.
pub const DEMANDS_PER_PEER_MAX: usize = 64;
/// Maximum size of a file with certificates or keys, in bytes.
pub const CERTIFICATE_FILE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of TLS profiles of a peer.
pub const TLS_PROFILES_MAX: usize = 256;
/// Maximum number of certificates of a listener.
pub const CERTIFICATES_PER_LISTENER_MAX: usize = 1_024;
/// Maximum number of certificates that a cluster orders.
pub const ORDERED_CERTIFICATES_MAX: usize = 1_000;
/// Maximum number of names in an ordered certificate, as with Let's Encrypt.
pub const NAMES_PER_CERTIFICATE_MAX: usize = 100;
/// Maximum number of addresses that a peer dials or will dial.
pub const DIAL_ADDRESSES_MAX: usize = 512;
/// Maximum number of cluster keys in a key file: the one that issues, and those that are being added or removed.
pub const CLUSTER_KEYS_MAX: usize = 8;
/// Maximum size of a key file, in bytes.
pub const KEY_FILE_BYTES_MAX: usize = 16 * 1024;
/// Maximum length of a peer's description of its software, in bytes.
pub const SOFTWARE_BYTES_MAX: usize = 64;
/// Maximum size of a hello message, with which a connection between peers begins, and of its response, in bytes.
pub const HELLO_BYTES_MAX: usize = 1024;
/// Maximum size of a hint, a message about nodes that have just failed, in bytes.
pub const HINT_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of a gossip message, in bytes: a full one of chitchat and the address of its sender.
pub const GOSSIP_BYTES_MAX: usize = 70_000;
/// Maximum size of a query to a peer and of its response, in bytes. A catalog fits.
pub const QUERY_BYTES_MAX: usize = VALUE_BYTES_MAX + 4 * 1024;
/// Maximum size of a list in the response to a query from another peer, in bytes.
pub const QUERY_LIST_BYTES_MAX: usize = QUERY_BYTES_MAX - 64 * 1024;
/// Maximum size of an election message, in bytes.
pub const ELECTION_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of electors. A majority of more is slower and not safer: five electors tolerate two failures.
pub const ELECTORS_MAX: usize = 31;
/// Maximum size of the file with the term, the vote and the accepted value of an elector, in bytes.
pub const BALLOT_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of election messages that a peer holds back until its votes are on disk.
pub const HELD_ANSWERS_MAX: usize = 256;
/// Maximum number of writes to the catalog that wait while another write is not decided.
pub const WRITES_WAITING_MAX: usize = 64;
/// Maximum number of writes to the catalog whose outcome is kept under their idempotency id.
pub const OUTCOMES_MAX: usize = 1_000;
/// Maximum size of a catalog, in bytes. It is the body of the value that the cluster replicates.
pub const VALUE_BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of the value that the cluster replicates, in bytes: the catalog and the outcomes of writes.
pub const VALUE_BYTES_MAX: usize = VALUE_BODY_BYTES_MAX + OUTCOMES_MAX * (IDEMPOTENCY_ID_BYTES_MAX + 24) + 64;
/// Maximum length of the idempotency id of a write, in bytes.
pub const IDEMPOTENCY_ID_BYTES_MAX: usize = 128;
/// Maximum number of queries of the same kind from other peers that are handled at the same time. After a pause of this
/// peer, a report of every other one may be waiting.
pub const QUESTIONS_OF_A_KIND_MAX: usize = PEERS_MAX;
/// Maximum length of the name of a write's author, in bytes.
pub const AUTHOR_BYTES_MAX: usize = 64;
/// Maximum number of catalog revisions whose change and desired state are kept.
pub const HISTORY_MAX: usize = 20;
/// Maximum size of a catalog message, in bytes: a value and its envelope.
pub const CATALOG_BYTES_MAX: usize = VALUE_BYTES_MAX + 4 * 1024;
/// Maximum size of a speed test message, in bytes.
pub const SPEED_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a message with the counts and samples of pools, in bytes.
pub const PACE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of messages of a channel that wait to be sent to a peer. One more replaces the oldest.
pub const OUTBOX_MESSAGES_MAX: usize = 16;
/// Maximum number of received messages of a channel that wait to be processed. Further messages are dropped.
pub const INBOX_MESSAGES_MAX: usize = 1_024;
/// Maximum number of link events that wait for a subscriber. One more replaces all of them with a notice to read the
/// whole table.
pub const LINK_EVENTS_MAX: usize = 1_024;
/// Maximum number of rejected connections that are listed separately, by reason and address.
pub const REFUSALS_MAX: usize = 64;
/// Maximum number of peers that are dialed at the same time. Dials that have taken longer than a second do not count.
pub const DIALS_IN_FLIGHT_MAX: usize = 4;
/// Maximum number of incoming handshakes at the same time. Further ones are rejected at once.
pub const HANDSHAKES_MAX: usize = 256;
/// Maximum number of messages from one peer that are read at the same time.
pub const STREAMS_PER_PEER_MAX: u32 = 64;
/// Maximum number of concurrent queries between two peers, in each direction.
pub const QUESTIONS_PER_PEER_MAX: usize = 14;
/// Maximum number of concurrent queries between two peers whose responses may have to wait for something. The rest of
/// [`QUESTIONS_PER_PEER_MAX`] is reserved for queries that are answered at once.
pub const PATIENT_QUESTIONS_PER_PEER_MAX: usize = 8;

const _: () = assert!(
    PATIENT_QUESTIONS_PER_PEER_MAX < QUESTIONS_PER_PEER_MAX,
    "none waits for one that waits"
);
const _: () = assert!(TARGET_BYTES_MAX < HEAD_BYTES_MAX);
const _: () = assert!(HEAD_BYTES_MAX <= RELAY_BUFFER_BYTES, "a head fits one relay buffer");
const _: () = assert!(
    HEARD_PAGES_MAX * OBSERVATIONS_PER_PAGE_MAX >= NODES_MAX,
    "a peer can tell of every node"
);
const _: () = assert!(TRAILER_BYTES_MAX <= RELAY_BUFFER_BYTES);
// Each id takes 29 bytes beside its name, and 24 bytes in a digest. Messages of chitchat have at most 65,507 bytes. A
// digest that leaves no room in them would make chitchat panic when it responds.
const _: () = assert!(
    GOSSIP_IDS_MAX * (ID_BYTES_MAX + 53) < 65_507 - 4_096,
    "a full digest leaves room"
);
const _: () = assert!(
    PEERS_MAX * HEARD_PAGES_MAX * (OBSERVATIONS_PER_PAGE_MAX * 20) <= GOSSIP_HELD_BYTES_MAX,
    "every peer can tell of every node"
);
const _: () = assert!(HINT_NODES_MAX * (ID_BYTES_MAX + 1) < HINT_BYTES_MAX, "a full hint fits");
const _: () = assert!(
    5 * (ID_BYTES_MAX + 8) + SOFTWARE_BYTES_MAX + 64 < HELLO_BYTES_MAX,
    "a full hello fits"
);
const _: () = assert!(
    4 * ELECTORS_MAX * (ID_BYTES_MAX + 1) + 1024 < BALLOT_BYTES_MAX,
    "a full ballot fits"
);
const _: () = assert!(
    BALLOT_BYTES_MAX < ELECTION_BYTES_MAX,
    "a peer can tell its ballot in one message"
);
