//! Schemas of the types in this folder for the OpenAPI document.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use super::bounds::ID_BYTES_MAX;
use super::{
    AdminState, ClusterName, EventKind, FailoverMode, Health, ListenerName, NodeAddress, NodeId, PeerId, PeerState,
    PlanId, PoolName, Preset, ReceiverName, RegionName, RegionStrategy, Revision, RunState, ServerId, SpeedTestPath,
    SpeedTestSize, Strategy, Term, Verdict,
};

/// Implements `JsonSchema` for types: `Type: "name in the document" = schema;`.
#[doc(hidden)]
#[macro_export]
macro_rules! schemas {
    ($($type:ty: $name:literal = $form:expr;)*) => {
        $(impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                $name.into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                $form
            }
        })*
    };
}
pub use schemas;

/// Returns the schema of a name that users choose.
fn name_schema() -> Schema {
    json_schema!({ "type": "string", "pattern": "^[a-z0-9][a-z0-9._-]*$", "minLength": 1, "maxLength": ID_BYTES_MAX })
}

/// Returns the schema of a text that is one of these words.
pub fn enum_schema(words: &[&str]) -> Schema {
    json_schema!({ "type": "string", "enum": words })
}

fn count_schema() -> Schema {
    json_schema!({ "type": "integer", "minimum": 0 })
}

schemas! {
    PeerId: "PeerId" = name_schema();
    NodeId: "NodeId" = name_schema();
    PoolName: "PoolName" = name_schema();
    RegionName: "RegionName" = name_schema();
    ServerId: "ServerId" = name_schema();
    ReceiverName: "ReceiverName" = name_schema();
    ListenerName: "ListenerName" = name_schema();
    ClusterName: "ClusterName" = name_schema();
    NodeAddress: "NodeAddress" = json_schema!({
        "type": "string",
        "examples": ["10.0.1.10:8000", "https://eu.example.com:443"],
    });
    PlanId: "PlanId" = json_schema!({ "type": "string", "examples": ["i42"] });
    Term: "Term" = count_schema();
    Revision: "Revision" = count_schema();
    Strategy: "Strategy" = enum_schema(&Strategy::ALL.map(|(name, _)| name));
    RegionStrategy: "RegionStrategy" = enum_schema(&RegionStrategy::ALL.map(|(name, _)| name));
    AdminState: "Admin" = enum_schema(&["enabled", "draining", "disabled"]);
    RunState: "Run" = enum_schema(&["starting", "running", "stopping"]);
    Verdict: "Verdict" = enum_schema(&["up", "degraded", "down", "unknown"]);
    Health: "Vote" = enum_schema(&["up", "degraded", "down"]);
    PeerState: "PeerState" = enum_schema(&["alive", "suspect", "dead", "refused"]);
    Preset: "Preset" = enum_schema(&["local", "lan", "wan"]);
    FailoverMode: "Mode" = enum_schema(&FailoverMode::ALL.map(|(name, _)| name));
    SpeedTestPath: "SpeedWay" = json_schema!({
        "type": "string",
        "description": "How the test reached the node or peer: `direct`, `http_proxy`, `socks5`, `container` or \
            `link`.",
    });
    SpeedTestSize: "SpeedSize" = json_schema!({ "type": "string", "description": "Maximum amount of data in each \
        direction: `1MB`, `10MB` or `100MB`." });
    EventKind: "Happened" = json_schema!({
        "type": "object",
        "properties": { "kind": { "type": "string", "enum": EventKind::KINDS } },
        "required": ["kind"],
    });
}
