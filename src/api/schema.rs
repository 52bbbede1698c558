//! Schemas for the OpenAPI document that are not derived from a struct with named fields.

use serde_json::json;

/// Returns the schema of an error response.
pub(super) fn error_schema() -> serde_json::Value {
    json!({
        "type": "object",
        "required": ["error"],
        "properties": { "error": {
            "type": "object",
            "required": ["code", "message", "hint"],
            "properties": {
                "code": { "type": "string", "description": "Error code for programs; never changes." },
                "message": { "type": "string", "description": "What happened." },
                "hint": { "type": "string", "description": "What to do." },
            },
        } },
    })
}
