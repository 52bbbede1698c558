//! Schemas of this crate's types for the OpenAPI document, except those of `model/`, which has its own `schema.rs`.
//! Structs with named fields derive their schemas, with the comments of the fields as descriptions.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::balance::score::HealthRating;
use crate::model::schema::{enum_schema, schemas};
use crate::view::{LocalStatus, NodeRank};

schemas! {
    HealthRating: "Band" = json_schema!({ "type": "string", "description": "Rating of the health score, from \
        `excellent` to `critical`." });
    LocalStatus: "Local" = enum_schema(&["admitted", "ejected", "stalled", "canary"]);
    NodeRank: "Rank" = json_schema!({
        "type": "string",
        "description": "When the node is considered: first `usable`, then `backup`, `out_of_reach` and `last_resort`; \
            `excluded` never.",
    });
}
