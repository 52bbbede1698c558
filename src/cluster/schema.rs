//! Schemas of this crate's types for the OpenAPI document that are not derived from a struct with named fields.

use std::borrow::Cow;

use evenkeel_core::model::schema::{object_schema, schemas};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::catalog::{CatalogDiff, Etag, WriteReceipt};
use crate::supervise::ChildStatus;

schemas! {
    Etag: "Etag" = json_schema!({ "type": "string" });
    WriteReceipt: "Written" = json_schema!({
        "type": "object",
        "description": "A change that the cluster has committed.",
        "properties": {
            "revision": { "type": "integer", "minimum": 0, "description": "Revision that contains the change; the \
                current one if nothing changed." },
            "changed": { "type": "boolean", "description": "False if everything was already as requested." },
            "applied": { "type": "boolean", "description": "True if the peer that responds already uses this \
                revision." },
        },
        "required": ["revision", "changed"],
    });
    ChildStatus: "Part" = object_schema("An internal component of the peer, with its state.");
    CatalogDiff: "Difference" = object_schema("Differences between two versions of the catalog.");
}
