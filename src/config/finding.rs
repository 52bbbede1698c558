//! The result of the searches for settings that need others.

/// A valid setting that needs another one which is missing.
#[derive(Debug)]
pub(super) struct MissingPart {
    /// Full name of the setting.
    pub(super) key: String,
    pub(super) message: String,
}

impl MissingPart {
    /// Creates the description of a setting in the section `[[section]]` with this name.
    pub(super) fn new(section: &str, name: &str, key: &str, message: impl Into<String>) -> Self {
        Self {
            key: format!("{section} \"{name}\" {key}"),
            message: message.into(),
        }
    }
}
