//! Decides which text a revision of the catalog has.

use evenkeel_core::settings::{ValueOrigin, Warning};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::super::discovered::Discovered;
use super::super::text::{CatalogText, TextChange, TextHash, no_room_warning};
use super::super::write::{CatalogChange, CatalogWrite, CatalogWriteError};
use super::{CatalogBody, NEARLY_FULL_BYTES, WriteEffect};

impl CatalogBody {
    /// Validates a write, and returns the next version of the catalog, or [`WriteEffect::Same`] if nothing changes.
    /// Unlike in [`Self::apply_write`], the write may refer to the nodes and servers in `discovered`.
    pub fn apply_write_with(
        &self,
        write: &CatalogWrite,
        revision: u64,
        discovered: &Discovered,
    ) -> Result<WriteEffect, CatalogWriteError> {
        let text = self.text_after(write);
        let effect = self.apply_write_and_text(write, text, revision, discovered);

        // A new text leaves room for drains, plans and alerts. A stored text yields to any write that needs its room.
        let lacks_room = match &effect {
            Ok(WriteEffect::Changed { bytes, .. }) => bytes.len() > NEARLY_FULL_BYTES && self.gets_new_text(write),
            Err(CatalogWriteError::TooLarge { .. }) => text.is_some(),
            _ => false,
        };
        if lacks_room {
            return self.apply_write_without_text(write, revision, discovered);
        }
        effect
    }

    /// Applies a write so that the catalog has no text afterwards, and adds a warning with the reason.
    fn apply_write_without_text(
        &self,
        write: &CatalogWrite,
        revision: u64,
        discovered: &Discovered,
    ) -> Result<WriteEffect, CatalogWriteError> {
        let mut effect = self.apply_write_and_text(write, None, revision, discovered)?;

        let (WriteEffect::Same { warnings, .. } | WriteEffect::Changed { warnings, .. }) = &mut effect;
        warnings.push(Warning {
            origin: ValueOrigin::Default,
            key: String::new(),
            message: no_room_warning(),
        });
        Ok(effect)
    }

    /// Returns true if a write sets a text that the catalog does not have yet, or has only in a damaged form.
    fn gets_new_text(&self, write: &CatalogWrite) -> bool {
        let TextChange::Set(text) = &write.text else {
            return false;
        };
        self.text
            .as_ref()
            .is_none_or(|stored| stored.hash() != text.hash() || stored.read().is_none())
    }

    fn text_after<'t>(&'t self, write: &'t CatalogWrite) -> Option<&'t CatalogText> {
        match (&write.text, &write.change) {
            (TextChange::Set(text), _) if self.gets_new_text(write) => Some(text),
            (TextChange::Remove, _) => None,
            // The stored text describes the catalog that is undone.
            (TextChange::Keep, CatalogChange::Rollback { desired, .. }) if *desired != self.desired => None,
            _ => self.text.as_ref(),
        }
    }

    pub(super) fn text_hash(&self) -> Option<TextHash> {
        self.text.as_ref().map(CatalogText::hash)
    }

    /// Gives the first catalog of a cluster its text, if there is room for it.
    pub(in crate::catalog) fn add_first_text(&mut self, text: CatalogText) {
        if self.encode().len() + text.stored_len() > NEARLY_FULL_BYTES {
            return;
        }

        for entry in &mut self.history {
            entry.text = Some(text.hash());
        }
        self.text = Some(text);
    }

    /// Opens a catalog that a leader of 0.2 has stored, which kept the text as an unknown key and wrote no hash into
    /// the history. The text ends with its first change of the desired state, and stays through changes such as drains.
    pub(super) fn reconcile_text_with_history(&mut self) {
        let Some(hash) = self.text_hash() else { return };
        let Some(last_with_text) = self.history.iter().rposition(|entry| entry.text == Some(hash)) else {
            self.text = None;
            return;
        };

        let etag = self.history[last_with_text].etag;
        for entry in &mut self.history[last_with_text..] {
            if entry.etag != etag {
                self.text = None;
                return;
            }
            entry.text = Some(hash);
        }
    }
}

/// Reads a damaged value as `None`, because a peer can serve the catalog without it.
pub(super) fn ignore_damage<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(deserializer)?).ok())
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::bounds::{HISTORY_MAX, VALUE_BODY_BYTES_MAX};
    use serde_json::json;

    use super::super::tests::{apply_write, put_node, sample_body, write};
    use super::*;
    use crate::catalog::{Author, EditCondition, KeyedWrite};
    use crate::link::PeerCall;
    use crate::wire::Query;

    fn set_text(text: &str) -> CatalogWrite {
        let desired = sample_body().desired;
        CatalogWrite {
            text: TextChange::Set(CatalogText::new(text).unwrap()),
            ..write(CatalogChange::Apply { desired })
        }
    }

    fn body_with_text() -> CatalogBody {
        apply_write(&sample_body(), &set_text("# one"))
    }

    fn drain() -> CatalogWrite {
        write(CatalogChange::Drain {
            node: "web-1".parse().unwrap(),
            timeout_ms: None,
        })
    }

    fn move_node() -> CatalogWrite {
        put_node("web-1", r#"{"address":"10.0.0.9:80"}"#)
    }

    fn fill(body: &mut CatalogBody, length: usize) {
        body.other.insert("filler".to_owned(), json!(""));
        let missing = length - body.encode().len();
        body.other.insert("filler".to_owned(), json!("x".repeat(missing)));
    }

    #[test]
    fn a_text_alone_makes_a_revision_with_the_same_etag_and_fingerprint() {
        let body = body_with_text();
        assert_eq!(body.etag(), sample_body().etag());
        assert_eq!(body.history[1].text, Some(CatalogText::new("# one").unwrap().hash()));
        assert_eq!(
            KeyedWrite::new(set_text("# one")).key(),
            KeyedWrite::new(set_text("# two")).key()
        );

        let repeated = body.apply_write(&set_text("# one"), 3);
        assert!(matches!(repeated, Ok(WriteEffect::Same { .. })));
        assert_eq!(apply_write(&body, &move_node()).text, body.text);
    }

    #[test]
    fn an_edit_needs_the_text_on_which_it_is_based() {
        let body = body_with_text();
        let edit = |stored| CatalogWrite {
            edit: Some(EditCondition { stored }),
            sudo_user: Some(Author::new("ada")),
            ..set_text("# two")
        };

        let outdated = body.apply_write(&edit(None), 3);
        assert!(matches!(outdated, Err(CatalogWriteError::Changed { .. })));

        let edited = apply_write(&body, &edit(body.text_hash()));
        assert_eq!(edited.history[2].what, "edit");
        assert_eq!(edited.history[2].sudo_user, Some(Author::new("ada")));
    }

    #[test]
    fn drains_leave_the_history_before_changes_of_the_text() {
        let undrain = write(CatalogChange::Undrain {
            node: "web-1".parse().unwrap(),
        });
        let mut body = body_with_text();
        for _ in 0..HISTORY_MAX {
            body = apply_write(&apply_write(&body, &drain()), &undrain);
        }
        assert_eq!(body.history[1].revision, 2);
    }

    #[test]
    fn the_text_ends_when_a_leader_of_0_2_changes_the_desired_state() {
        let body = body_with_text();
        for (change, expected) in [(drain(), body.text_hash()), (move_node(), None)] {
            let mut written = apply_write(&body, &change);
            written.history[2].text = None;

            let read = CatalogBody::parse(&written.encode()).unwrap();
            assert_eq!(read.text_hash(), expected);
            assert_eq!(read.history[2].text, expected);
        }
    }

    #[test]
    fn a_damaged_text_leaves_the_catalog_readable_and_can_be_replaced() {
        let body = body_with_text();
        for pointer in ["/text", "/text/zstd", "/text/hash", "/history/1/text"] {
            let mut document = json!(body);
            *document.pointer_mut(pointer).unwrap() = json!("?");

            let read = CatalogBody::parse(document.to_string().as_bytes()).unwrap();
            assert_eq!(read.desired, body.desired);
            assert_eq!(apply_write(&read, &set_text("# one")).text, body.text);
        }
    }

    #[test]
    fn a_text_never_takes_the_room_of_a_drain() {
        let mut nearly_full = sample_body();
        fill(&mut nearly_full, NEARLY_FULL_BYTES);
        let Ok(WriteEffect::Same { warnings, .. }) = nearly_full.apply_write(&set_text("# one"), 2) else {
            panic!("expected no revision");
        };
        assert_eq!(warnings.last().unwrap().to_string(), no_room_warning());

        let numbers: String = (0..2_000).map(|number: u32| number.to_string()).collect();
        let mut full = apply_write(&sample_body(), &set_text(&numbers));
        fill(&mut full, VALUE_BODY_BYTES_MAX);
        assert_eq!(apply_write(&full, &drain()).text, None);
    }

    #[test]
    fn the_largest_catalog_reaches_the_leader_without_its_text() {
        let mut desired = sample_body().desired;
        desired.insert("filler".to_owned(), json!("x".repeat(VALUE_BODY_BYTES_MAX)));
        let large = CatalogWrite {
            change: CatalogChange::Apply { desired },
            ..set_text("# one")
        };

        let Ok(Query::Write(bytes)) = large.query() else {
            panic!("expected a write");
        };
        let sent: CatalogWrite = serde_json::from_slice(&bytes).unwrap();
        assert_eq!(sent.text, TextChange::Remove);
    }
}
