//! Users of the API: their names and their sections in a settings file.

use evenkeel_core::model::UserName;

use crate::api::access::UserRole;
use crate::api::client::error::CliError;

/// Returns the first lines of an API user's section in a settings file. The password or token follows.
pub(super) fn user_section(name: &UserName, role: UserRole) -> String {
    format!("[[api.user]]\nname = \"{name}\"\nrole = \"{role}\"\n")
}

/// Parses the name of an API user.
pub(super) fn parse_user_name(text: &str) -> Result<UserName, CliError> {
    text.parse().map_err(|error| {
        CliError::new(
            format_args!("Invalid user name {text:?}: {error}"),
            "Example of a valid name: ada",
        )
    })
}
