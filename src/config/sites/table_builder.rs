//! Builds the tables that a site adds to a document.

use evenkeel_core::settings::{DocumentTable, DocumentValue, ValueContent, ValueOrigin};

/// Builds a table whose keys are in the order of the calls. Generated values get the origin of the table.
pub(super) struct DocumentTableBuilder<'o> {
    table: DocumentTable,
    origin: &'o ValueOrigin,
}

impl<'o> DocumentTableBuilder<'o> {
    pub(super) fn new(origin: &'o ValueOrigin) -> Self {
        Self {
            table: DocumentTable::default(),
            origin,
        }
    }

    /// Adds a value that keeps its own origin, so that errors name the line in which it is written.
    pub(super) fn value(mut self, key: &str, value: DocumentValue) -> Self {
        self.table.set(key, value);
        self
    }

    /// Adds several values that keep their own origins.
    pub(super) fn values(mut self, entries: impl IntoIterator<Item = (&'static str, DocumentValue)>) -> Self {
        for (key, value) in entries {
            self.table.set(key, value);
        }
        self
    }

    pub(super) fn text(self, key: &str, text: &str) -> Self {
        self.generated(key, ValueContent::from(text))
    }

    pub(super) fn number(self, key: &str, number: u16) -> Self {
        self.generated(key, ValueContent::Integer(number.into()))
    }

    pub(super) fn texts(self, key: &str, texts: &[String]) -> Self {
        let elements = texts
            .iter()
            .map(|text| ValueContent::Text(text.clone()).at(self.origin))
            .collect();
        self.list(key, elements)
    }

    pub(super) fn list(self, key: &str, elements: Vec<DocumentValue>) -> Self {
        self.generated(key, ValueContent::List(elements))
    }

    pub(super) fn build(self) -> DocumentValue {
        ValueContent::Table(self.table).at(self.origin)
    }

    fn generated(self, key: &str, content: ValueContent) -> Self {
        let value = content.at(self.origin);
        self.value(key, value)
    }
}
