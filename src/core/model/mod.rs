//! The data types of the load balancer, such as pools, nodes and routes: plain values, validated when they are parsed.
//! This module uses no IO, no clock and no random numbers.

mod acme;
mod address;
mod address_kind;
mod alert;
mod alert_policy;
pub mod bounds;
mod catalog;
mod check;
mod check_headers;
mod check_kind;
mod cidr;
mod credential_name;
mod drill;
mod electors;
mod event;
mod evidence;
mod exit;
mod failover;
mod foreign_text;
mod geography;
mod grpc;
mod hazard;
mod http_check;
mod id;
mod instance;
mod listener_role;
mod member;
mod min_timeout;
mod node;
mod node_checks;
mod node_key;
mod observation;
mod pace_report;
mod peer_state;
mod peer_summary;
mod plan;
mod plan_id;
mod plan_text;
mod pool;
mod preset;
mod problem_code;
mod proxy_protocol;
mod region;
mod replication;
mod retry_cause;
mod route;
mod sample;
mod scaling;
#[doc(hidden)]
pub mod schema;
mod security_headers;
mod server;
mod shared_settings;
mod shift;
mod slot;
mod speed_test;
mod speed_testing;
mod sticky;
mod strategy;
mod term;
mod time;
mod transport;
mod typed_host;
mod usage;
mod verdict_change;

pub use acme::{AcmeAuthority, ChallengeKind, SiteName, SiteNameError, WantedCertificate};
pub use address::{AddressError, Host, LISTEN_ADDRESS, NodeAddress, port_for_hint};
pub use address_kind::{AddressKind, unwrap_embedded_ipv4};
pub use alert::{Alert, AlertCondition, AlertLevel, AlertSubject, Remedy};
pub use alert_policy::{AlertLimits, AlertPolicy};
pub use catalog::{Catalog, CatalogError, CatalogParts};
pub use check::{Check, CheckTarget, Checks};
pub use check_headers::CheckHeaders;
pub use check_kind::{CheckKind, GrpcCheck, MqttCheck, PostgresCheck, TcpCheck, TlsCheck};
pub use cidr::{Cidr, CidrError};
pub use credential_name::is_credential_name;
pub use drill::{Drill, DrillCounts, DrillEvent, DrillOutcome, ScheduledDrill};
pub use electors::{Electors, ElectorsError, ElectorsHash, ElectorsWarning};
pub use event::{Event, EventKind, PeerEvent, PlanEvent, ShiftEvent, ShiftKind};
pub use evidence::TrafficFailure;
pub use exit::{ExitProtocol, ExitSettings, ProxyLogin};
pub use failover::{FailoverDriver, FailoverMode, FailoverPolicy, UsageLimit};
pub use foreign_text::sanitize_line;
pub use geography::{Continent, Country, GeoCodeError, GeoLocation};
pub use grpc::GrpcStatus;
pub use hazard::Hazard;
pub use http_check::{BodyCheck, ExpectedField, HttpCheck, JsonField, JsonFieldError, StatusRange, UsageFields};
pub use id::{
    CheckName, ClusterName, CommandName, DriverName, FolderName, IdError, ListName, ListenerName, NAME_ALLOWED,
    NAME_CHARACTERS, NodeId, PeerId, PoolName, ProviderName, ReceiverName, RegionName, RouteName, ServerId, TlsName,
    UserName,
};
pub use instance::{Instance, ServiceRank};
pub use listener_role::ListenerRole;
pub use member::{Member, Members};
pub use min_timeout::MinElectionTimeout;
pub use node::{AdminState, DrainProgress, DrainStatus, Node, NodeOrigin, NodeScope, RunState, Weight};
pub use node_key::NodeKey;
pub use observation::{Health, NodeHealthReport, Observation, Verdict};
pub use pace_report::{PaceReport, RequestKind, ResponseSample};
pub use peer_state::PeerState;
pub use peer_summary::{ListenerSummary, PeerSummary, ProblemSummary, ServingSetup};
pub use plan::{PlanKind, PlanOutcome, PlanStep, PlanStepRecord, ServerCandidate};
pub use plan_id::{PlanId, PlanIdError};
pub use plan_text::{PlanText, describe_trigger};
pub use pool::{HostHeaderSource, ObserverPolicy, PanicMode, Pool};
pub use preset::{Preset, PresetError};
pub use problem_code::{ProblemCode, Severity};
pub use proxy_protocol::{ConnectionInfo, ProxyHeader, ProxyHeaderError, ProxyVersion, parse_server_name};
pub use region::{Capacity, Region, RegionStrategy, RegionWeight, RequestRates};
pub use replication::{KnownTimeline, KnownTimelines, PostgresRole, ReplicationState};
pub use retry_cause::RetryCause;
pub use route::{ANY_PAGE, RegexParts};
pub use route::{
    Actions, CachePolicy, ClientPattern, Conditions, ConnectionLimit, CookieFlags, CopiedField, DashboardRoles,
    DomainPattern, ExternalAuth, Fallback, FieldChanges, FieldName, FieldValue, FinalAction, FixedResponse, Forward,
    ForwardTarget, HostPattern, IdentityFields, Ipv6Prefix, LIMITED_STATUS_DEFAULT, LimitError, LimitKeySource,
    LimitPolicy, Login, Method, Mirror, NamedMatcher, PathCaptures, PathPattern, PathRegex, PatternError, Percent,
    PrefixRewrite, Rate, RateLimit, RatePeriod, Redirect, RedirectStatus, RegexError, RegexRewrite, RegionChoice,
    RemovedField, Rewrite, Route, Scheme, ShareBasis, StaticFiles, Template, TemplateError, TemplateSegment,
    TemplateVariable, TextPattern, TrafficShare, parse_changeable_header,
};
pub use sample::NodeSample;
pub use scaling::{LoadMetric, LoadTarget, LoadThresholds, Scaling};
pub use security_headers::SecurityHeaders;
pub use server::{Server, ServerAddress};
pub use shared_settings::{SharedItem, SharedKind, SharedSettings};
pub use shift::{RegionFailoverPolicy, RetainedShare, Shift};
pub use slot::{ClusterId, EntryHeader, EntryId, ValueHash, ValueHashError};
pub use speed_test::{
    EndpointResult, LatencyResult, NodeSpeed, SpeedTestPath, SpeedTestResult, SpeedTestSize, SpeedTestSubject,
};
pub use speed_testing::{SpeedTarget, SpeedTargetError, SpeedTestPeers, SpeedTestSettings};
pub use sticky::{SameSite, Sticky, StickyCookie, StickySettings};
pub use strategy::{HashKey, Strategy, StrategyError};
pub use term::{Revision, Term};
pub use time::{DailyTime, Day, MinuteOfDay, TimeError, TimeWindow, Zone};
pub use transport::Transport;
pub use typed_host::parse_typed_host;
pub use usage::ResourceUsage;
pub use verdict_change::{PeerVote, VerdictChange};
