//! The kinds of problems, and their importance.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The importance of a problem, from most to least important.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Requests fail or may fail soon, or nothing can be changed.
    Critical,
    /// Requests are served, but something is broken.
    Warning,
    /// Nothing needs to be repaired, for example because somebody did this on purpose.
    Notice,
}

impl Severity {
    /// Returns the name of the severity in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

/// Declares the codes with their names, so that no list of them can lack one.
macro_rules! problem_codes {
    ($($code:ident = $name:literal,)*) => {
        /// The kind of a problem.
        #[derive(Clone, Copy, Debug, Eq, Hash, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
        #[schemars(rename = "ReasonCode")]
        #[expect(missing_docs, reason = "the manual has a table of the codes")]
        pub enum ProblemCode {
            $(#[serde(rename = $name)] $code,)*
        }

        impl ProblemCode {
            /// All codes of problems.
            pub const ALL: &[Self] = &[$(Self::$code,)*];

            /// Returns the name of the code in JSON and in metrics.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name,)*
                }
            }
        }
    };
}

problem_codes! {
    Starting = "starting",
    Draining = "draining",
    PoolWithoutUsableNodes = "pool_without_usable_nodes",
    NodesMissing = "nodes_missing",
    AddressesMissing = "addresses_missing",
    NodesNotResponding = "nodes_not_responding",
    NodesExcluded = "nodes_excluded",
    NodesOutOfReach = "nodes_out_of_reach",
    FormerPrimary = "former_primary",
    ListenerWithoutPool = "listener_without_pool",
    WriterWithoutPrimary = "writer_without_primary",
    PoolWithoutTls = "pool_without_tls",
    PeersMissing = "peers_missing",
    NobodyLeads = "nobody_leads",
    FewElectors = "few_electors",
    PresetUnsuitable = "preset_unsuitable",
    VotesLost = "votes_lost",
    IdTaken = "id_taken",
    LinkImpossible = "link_impossible",
    DataFolderCopied = "data_folder_copied",
    ElectorRenamed = "elector_renamed",
    CatalogDiffers = "catalog_differs",
    DiskFailing = "disk_failing",
    CatalogBehind = "catalog_behind",
    PeersOutdated = "peers_outdated",
    ChildRestarting = "child_restarting",
    ChildGivenUp = "child_given_up",
    NodesFull = "nodes_full",
    NodesDraining = "nodes_draining",
    PoolFull = "pool_full",
    RegionDown = "region_down",
    RegionFull = "region_full",
    RegionShifted = "region_shifted",
    RegionUnreachable = "region_unreachable",
    PathMissing = "path_missing",
    CertificateLate = "certificate_late",
    CertificateExpired = "certificate_expired",
    AddressNotHeld = "address_not_held",
    AddressUnusable = "address_unusable",
    ListenerWithoutAddress = "listener_without_address",
    DiscoveryFailing = "discovery_failing",
    ListFailing = "list_failing",
    CatalogWarning = "catalog_warning",
    SecondWay = "second_way",
    ReloadRejected = "reload_rejected",
    RestartDue = "restart_due",
    SharedSettingUnused = "shared_setting_unused",
    SharedSettingsIgnored = "shared_settings_ignored",
    SecretsUnreadable = "secrets_unreadable",
    LoginWithoutUsers = "login_without_users",
    PasswordsMissing = "passwords_missing",
    LoginsIgnored = "logins_ignored",
    LoginForEverybody = "login_for_everybody",
    IdleProtection = "idle_protection",
    LoginWithoutProvider = "login_without_provider",
    ProviderFailing = "provider_failing",
    Maintenance = "maintenance",
    FolderMissing = "folder_missing",
    CertificateMissing = "certificate_missing",
    ListenerMissing = "listener_missing",
    ListenersDiffer = "listeners_differ",
    StandbyWithoutListener = "standby_without_listener",
    RouteWithoutNodes = "route_without_nodes",
    RequestsFailing = "requests_failing",
    RegionFailing = "region_failing",
    ServerDown = "server_down",
    NoSpareServer = "no_spare_server",
    UnclearSpare = "unclear_spare",
    Alert = "alert",
}

impl ProblemCode {
    /// Returns the code with this name; `None` if this version does not know it.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }
}
