//! The users of sites and of proxies, who log in with a password.

use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;

use super::credential::{ARGON2_PREFIX, CredentialError, PasswordHash};
use super::htpasswd;

/// Maximum length of a user name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The list to which a user belongs. The lists are apart, because passwords for proxies are sent in clear text.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum UserKind {
    /// Users of routes with `login`.
    Site,
    /// Users of listeners with `protocol = "proxy"`.
    Proxy,
}

impl UserKind {
    /// Returns the name of the list: `site` or `proxy`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Site => "site",
            Self::Proxy => "proxy",
        }
    }
}

/// The reason why a name and a hash are not a valid user. It never contains the hash.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum UserError {
    /// The line has no colon.
    #[error("it does not have the form NAME:HASH")]
    Form,
    /// The name is empty or too long, or has a character that cannot be sent.
    #[error("a user name has 1 to {NAME_BYTES_MAX} bytes, and no colon, space or control character")]
    Name,
    /// The function is unknown or unsafe, or the hash is damaged.
    #[error("the hash is not a complete bcrypt, apr1, SHA-256, SHA-512 or argon2id hash")]
    Function,
    /// A check would take too long.
    #[error("a check of this hash would take too long; set the password again with a lower cost")]
    TooCostly,
}

/// A user, as in a line of an htpasswd file: `NAME:HASH`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UserLine {
    /// The name with which the user logs in.
    pub name: String,
    /// The hash of the password.
    pub hash: PasswordHash,
}

impl UserLine {
    /// Creates a user from a name and the text of a hash.
    pub fn new(name: &str, hash: &str) -> Result<Self, UserError> {
        Self::check_name(name)?;
        let hash = match hash.parse() {
            Ok(hash) => hash,
            Err(CredentialError::TooCostly) => return Err(UserError::TooCostly),
            Err(_) if hash.starts_with(ARGON2_PREFIX) => return Err(UserError::Function),
            Err(_) => match htpasswd::is_affordable(hash) {
                Some(true) => PasswordHash(hash.into()),
                Some(false) => return Err(UserError::TooCostly),
                None => return Err(UserError::Function),
            },
        };
        Ok(Self {
            name: name.to_owned(),
            hash,
        })
    }

    /// Checks that a name can be sent in Basic authentication and in a header.
    pub fn check_name(name: &str) -> Result<(), UserError> {
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
            && !name.contains(|c: char| c == ':' || c.is_whitespace() || c.is_control());
        if is_valid { Ok(()) } else { Err(UserError::Name) }
    }
}

impl FromStr for UserLine {
    type Err = UserError;

    /// Parses a line. A third field is a comment.
    fn from_str(line: &str) -> Result<Self, UserError> {
        let mut fields = line.trim().split(':');
        let name = fields.next().ok_or(UserError::Form)?;
        let hash = fields.next().ok_or(UserError::Form)?;
        Self::new(name, hash)
    }
}

impl fmt::Display for UserLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.hash)
    }
}

/// The users of both lists, by name.
#[derive(Debug, Default)]
pub struct UserTable([HashMap<String, PasswordHash>; 2]);

impl UserTable {
    /// Adds a user to a list.
    pub fn insert(&mut self, kind: UserKind, UserLine { name, hash }: UserLine) {
        self.0[kind as usize].insert(name, hash);
    }

    pub(super) fn get(&self, kind: UserKind, name: &str) -> Option<&PasswordHash> {
        self.0[kind as usize].get(name)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(HashMap::is_empty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_of_other_programs_match_only_their_password() {
        // Made with `openssl passwd` and crypt(3).
        for (hash, password) in [
            ("$apr1$Xk3/a.9z$R2qgTpOjAvKnyOknwjnrf1", "secret"),
            ("$apr1$ab$vB7CB5ojPzaqBbfN3HdWW.", "a password of more than 16 bytes, ü"),
            ("$2y$05$s6v0bQNIVRYIxXENly9qfuHSKCHAdpghucjsLyYf/bN9nV50jCuzO", "secret"),
            ("$5$salt$kpa26zwgX83BPSR8d7w93OIXbFt/d3UOTZaAu5vsTM6", "secret"),
            (
                "$6$Xk3/a.9z$DCiqRlI1vUNUxh5c9v9hs3ax9.RjCR50kffq6hfTbIZ2tUmB\
                 qGbxwYobOkUXwQoV6MY7/kb5Upo4U7QDNKFAX.",
                "secret",
            ),
        ] {
            let user: UserLine = format!("ada:{hash}:a comment\r").parse().unwrap();
            assert!(
                user.hash.is_of(password) && !user.hash.is_of("wrong") && !user.hash.is_of(""),
                "{hash}"
            );
            assert_eq!(user.to_string(), format!("ada:{hash}"));
        }
    }

    #[test]
    fn unsafe_damaged_and_costly_lines_are_rejected() {
        let [bcrypt, sha512] = ["a".repeat(21) + "e" + &"a".repeat(30) + "e", "a".repeat(86)];
        for (line, error) in [
            ("ada".to_owned(), UserError::Form),
            (format!(":$6$salt${sha512}"), UserError::Name),
            (format!("a\u{7}da:$6$salt${sha512}"), UserError::Name),
            ("ada:clear text".to_owned(), UserError::Function),
            ("ada:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=".to_owned(), UserError::Function),
            ("ada:$apr1$salt$short".to_owned(), UserError::Function),
            ("ada:$6$salt$short".to_owned(), UserError::Function),
            ("ada:$argon2id$v=19".to_owned(), UserError::Function),
            (format!("ada:$2y$20${bcrypt}"), UserError::TooCostly),
            (format!("ada:$6$rounds=99999999$salt${sha512}"), UserError::TooCostly),
        ] {
            assert_eq!(line.parse::<UserLine>(), Err(error), "{line}");
        }
    }
}
