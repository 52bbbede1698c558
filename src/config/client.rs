//! Environment variables for commands that send requests to a peer. A peer ignores them.

use std::path::PathBuf;

use zeroize::Zeroizing;

use super::sources::Environment;

/// Names of the environment variables for commands that send requests to a peer, without the prefix `EVENKEEL_`.
pub(super) const VARIABLES: [&str; 8] =
    ["API", "CONTEXT", "USER", "PASSWORD", "PASSWORD_FILE", "TOKEN", "TOKEN_FILE", "CA_FILE"];

/// Returns the name of the user who runs this process, from the environment.
pub(crate) fn os_user_name() -> Option<String> {
    let environment = Environment::of_process();
    environment.get("LOGNAME").or_else(|| environment.get("USER")).map(str::to_owned)
}

/// Returns a secret from the environment variable `EVENKEEL_` + `name`.
pub(crate) fn secret_variable(name: &str) -> Option<Zeroizing<String>> {
    Environment::of_process().get(&format!("EVENKEEL_{name}")).map(|secret| Zeroizing::new(secret.to_owned()))
}

/// Returns the path of a file in this user's configuration folder (XDG Base Directory Specification); `None` if there
/// is no such folder.
pub(crate) fn user_file_path(name: &str) -> Option<PathBuf> {
    let environment = Environment::of_process();
    // Relative paths must be ignored.
    let absolute = |name: &str| environment.get(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let folder = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")))?;
    Some(folder.join("evenkeel").join(name))
}
