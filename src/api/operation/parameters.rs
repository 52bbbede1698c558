//! Query parameters in the OpenAPI document.

use evenkeel_core::model::EventKind;
use serde_json::{Value, json};

/// A query parameter in the OpenAPI document.
pub(crate) struct QueryParameter {
    pub(crate) name: &'static str,
    pub(crate) says: &'static str,
    /// Function that returns the JSON schema of the parameter's value.
    pub(crate) form: fn() -> Value,
}

/// Returns the JSON schema of a name that users choose.
fn name_schema() -> Value {
    json!({ "type": "string", "pattern": "^[a-z0-9][a-z0-9._-]{0,62}$" })
}

/// Returns the JSON schema of a time. The first alternative is the easiest to generate.
fn time_schema() -> Value {
    json!({ "anyOf": [
        { "type": "string", "pattern": "^(-[1-9][0-9]{0,3}(ms|s|m|h|d)|[0-9]{1,14})$" },
        { "type": "string", "format": "date-time" },
    ], "examples": ["-2h"] })
}

macro_rules! parameters {
    ($($constant:ident = $name:literal $says:literal $form:tt;)*) => {
        $(pub(crate) const $constant: QueryParameter =
            QueryParameter { name: $name, says: $says, form: || json!($form) };)*
    };
}

parameters! {
    LIMIT = "limit" "Maximum number of items. Default: 1000." { "type": "integer", "minimum": 1, "maximum": 1_000 };
    AFTER = "after" "Return the items after this one. Use the value of `next` from the previous page."
        { "type": "string", "minLength": 1 };
    POOL = "pool" "Only this pool." (name_schema());
    INSTANCE_PORT = "port" "The registered port. Required." { "type": "integer", "minimum": 1, "maximum": 65_535 };
    INSTANCE_ADDRESS = "address" "The registered IP address. Default: the one from which the request comes."
        { "type": "string", "format": "ipv4" };
    NODE = "node" "Only this node." (name_schema());
    REGION = "region" "Only this region." (name_schema());
    SINCE = "since" "Start time: RFC 3339, milliseconds since 1970, or relative to now, such as -2h." (time_schema());
    UNTIL = "until" "End time (exclusive), in the same formats as `since`. Default: now." (time_schema());
    KIND = "kind" "Only events of this kind." { "type": "string", "enum": (EventKind::KINDS) };
    RESOLUTION = "resolution" "Interval of the metrics; `all` is one interval for the whole period. Default: depends \
        on the period."
        { "type": "string", "enum": ["measured", "5m", "1h", "all"] };
    RESOLUTION_OF_REGIONS = "resolution" "Interval of the metrics. Default: depends on the period."
        { "type": "string", "enum": ["measured", "5m", "1h"] };
    PEER = "peer" "Only measurements of this peer. Default: all peers combined." (name_schema());
    HOURS = "hours" "Number of hours to look back. Default: 24." { "type": "integer", "minimum": 1, "maximum": 8_784 };
    HOURS_OF_REPORT = "hours" "Number of hours to look back. Default: 24."
        { "type": "integer", "minimum": 1, "maximum": 744 };
    HOURS_AHEAD = "hours" "Number of hours to forecast. Default: 1." { "type": "integer", "minimum": 1, "maximum": 24 };
    URL = "url" "URL of the request. For a TCP connection, omit it and set `listener`."
        { "type": "string", "format": "uri", "examples": ["https://www.example.com/api"] };
    METHOD = "method" "Request method. Default: GET." { "type": "string", "pattern": "^[A-Z]{1,10}$" };
    HEADER = "header" "Request header, as Name:Value. Can be repeated."
        { "type": "array", "items": { "type": "string", "pattern": "^[^:]+:.*$" } };
    LISTENER = "listener" "Listener that receives the request. Default: the first one for the scheme of the URL, or \
        else the first HTTP listener." (name_schema());
    SERVER_NAME = "server_name" "Name that the client requests in its TLS handshake. Default: the host of an HTTPS URL."
        { "type": "string", "pattern": "^[a-z0-9-]{1,20}\\.[a-z]{1,10}$" };
    BANNED_CLIENT = "client" "The banned address or range. Required." { "type": "string", "examples": ["203.0.113.7"] };
    PROXY = "proxy" "Address of a proxy that opens the connection, and names the client in a PROXY header."
        { "anyOf": [{ "type": "string", "format": "ipv4" }, { "type": "string", "format": "ipv6" }] };
    FROM = "from" "Client address. Default: 127.0.0.1 for `/api/v1/explain`, otherwise the address that sends this \
        request."
        { "anyOf": [{ "type": "string", "format": "ipv4" }, { "type": "string", "format": "ipv6" }] };
    DNS_NAME = "name" "Name for which the peer answers DNS queries. Required."
        { "type": "string", "minLength": 1, "examples": ["www.example.com"] };
    DNS_CLIENT = "from" "Address of the client: the client subnet in the query, or else the resolver. Default: \
        127.0.0.1."
        { "anyOf": [{ "type": "string", "format": "ipv4" }, { "type": "string", "format": "ipv6" }] };
    DNS_TYPE = "type" "Record type: IPv4 or IPv6 addresses. Default: A." { "type": "string", "enum": ["A", "AAAA"] };
    FEW = "limit" "Maximum number of items. Default: 10." { "type": "integer", "minimum": 1, "maximum": 100 };
    FORGET = "forget" "Remove the elector on this peer only, to recover from a permanent loss of quorum."
        { "type": "boolean" };
    FORCE = "force" "Restart although another peer is restarting, or changes cannot be saved." { "type": "boolean" };
    FOLLOW = "follow" "Send progress and results as lines of JSON while the tests run." { "type": "boolean" };
    OF_POOL = "pool" "Pool to use. Required for a new node. Default: all pools, or the only one that is \
        possible." (name_schema());
    ENDPOINT_POOL = "pool" "Pool with the endpoints. Default: `regions`." (name_schema());
    OF_NODE = "node" "Only this node." (name_schema());
    OF_REGION = "region" "Only nodes of this region." (name_schema());
    FROM_PEER = "from" "Peer that runs the checks, or `every` for all peers that monitor the nodes. Default: the peer \
        that responds."
        (name_schema());
}
