//! Credentials of users, as a peer stores them: hashes, never the password or the token itself.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use argon2::password_hash::phc;
use argon2::{Argon2, Params, PasswordHasher, PasswordVerifier};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use zeroize::Zeroizing;

use super::htpasswd;

/// Prefix of every token, so that tools which scan public places for leaked secrets recognize it.
const TOKEN_PREFIX: &str = "evk_";
/// Beginning of all hashes under argon2.
pub(super) const ARGON2_PREFIX: &str = "$argon2";
/// Length of the salt in a password hash, in bytes (RFC 9106 section 3.1).
const SALT_BYTES: usize = 16;
/// Upper limit for the memory of one password check. Higher parameters are a mistake in the settings, and every wrong
/// guess would cost as much.
const MEMORY_KIB_MAX: u32 = 1 << 18;
const PASSES_MAX: u32 = 64;
const LANES_MAX: u32 = 16;

/// Stored credential of an API user.
#[derive(Clone, Debug, PartialEq)]
pub enum Credential {
    /// A password, for people (HTTP Basic, RFC 7617).
    Password(PasswordHash),
    /// A token, for programs (RFC 6750).
    Token(TokenHash),
}

/// Reason why a text is not a valid credential. It never contains the text itself.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CredentialError {
    /// The text is not in the PHC string format.
    #[error("it is not a password hash; create one with `evenkeel passwd`")]
    NoHash,
    /// The hash was made by another function.
    #[error("it is not an argon2id hash; create one with `evenkeel passwd`")]
    OtherFunction,
    /// A check would take too much memory or CPU time.
    #[error("its argon2 parameters are above the limits of {} MiB, {PASSES_MAX} passes and {LANES_MAX} \
        lanes", MEMORY_KIB_MAX >> 10)]
    TooCostly,
    /// The text is not 64 hexadecimal digits.
    #[error("it is not the SHA-256 of a token (64 digits 0-9 a-f); create one with `evenkeel token`")]
    NoDigest,
    /// The machine has no random numbers or too little memory.
    #[error("the system has no random numbers or too little memory; try again")]
    Machine,
}

/// A password under argon2id (RFC 9106), in the PHC string format. Users of sites and proxies may also have a hash from
/// an htpasswd file.
#[derive(Clone, Eq, PartialEq)]
pub struct PasswordHash(pub(super) Arc<str>);

impl PasswordHash {
    /// Hashes a new password with a random salt, in 19 MiB and two passes.
    pub fn of(password: &str) -> Result<Self, CredentialError> {
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).map_err(|_| CredentialError::Machine)?;
        let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
        hash.map(|hash| Self(hash.to_string().into()))
            .map_err(|_| CredentialError::Machine)
    }

    /// Returns true if this is the hash of `password`. This takes about 20 ms of CPU time, so do not call it on a
    /// thread that serves other tasks.
    pub fn is_of(&self, password: &str) -> bool {
        if !self.0.starts_with(ARGON2_PREFIX) {
            return htpasswd::verify(&self.0, password);
        }
        let verify = |hash: phc::PasswordHash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok();
        phc::PasswordHash::new(&self.0).is_ok_and(verify)
    }
}

impl FromStr for PasswordHash {
    type Err = CredentialError;

    fn from_str(text: &str) -> Result<Self, CredentialError> {
        let hash = phc::PasswordHash::new(text).map_err(|_| CredentialError::NoHash)?;
        if hash.algorithm != argon2::Algorithm::Argon2id.ident() {
            return Err(CredentialError::OtherFunction);
        }
        let params = Params::try_from(&hash).map_err(|_| CredentialError::NoHash)?;
        if hash.salt.is_none() || hash.hash.is_none() {
            return Err(CredentialError::NoHash);
        }
        if params.m_cost() > MEMORY_KIB_MAX || params.t_cost() > PASSES_MAX || params.p_cost() > LANES_MAX {
            return Err(CredentialError::TooCostly);
        }
        Ok(Self(text.into()))
    }
}

/// Writes the hash as in a settings file.
impl fmt::Display for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(not shown)")
    }
}

/// The SHA-256 of a token. A slow hash is only needed for passwords: 256 random bits cannot be guessed.
#[derive(Clone, Copy, Eq, Hash, PartialEq)]
pub struct TokenHash([u8; 32]);

impl TokenHash {
    /// Hashes a token.
    pub fn of(token: &str) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
        Self(hash)
    }

    /// Compares two hashes in constant time.
    pub fn is_same(&self, other: &Self) -> bool {
        verify_slices_are_equal(&self.0, &other.0).is_ok()
    }
}

impl FromStr for TokenHash {
    type Err = CredentialError;

    fn from_str(text: &str) -> Result<Self, CredentialError> {
        let digits = text.as_bytes();
        if digits.len() != 64 || !text.is_ascii() {
            return Err(CredentialError::NoDigest);
        }

        let mut hash = [0; 32];
        for (byte, pair) in hash.iter_mut().zip(digits.chunks(2)) {
            let pair = std::str::from_utf8(pair).map_err(|_| CredentialError::NoDigest)?;
            // `from_str_radix` also accepts a sign.
            if !pair.bytes().all(|digit| digit.is_ascii_hexdigit()) {
                return Err(CredentialError::NoDigest);
            }
            *byte = u8::from_str_radix(pair, 16).map_err(|_| CredentialError::NoDigest)?;
        }
        Ok(Self(hash))
    }
}

/// Writes the hash as in a settings file.
impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash(not shown)")
    }
}

/// Creates a random token, and returns it with the hash that is stored.
pub fn new_token() -> Result<(Zeroizing<String>, TokenHash), CredentialError> {
    let mut bytes = Zeroizing::new([0; 32]);
    rand::fill(bytes.as_mut_slice()).map_err(|_| CredentialError::Machine)?;
    let token = Zeroizing::new(format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes.as_slice())));
    let hash = TokenHash::of(&token);
    Ok((token, hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_hashes_are_salted_and_match_only_their_password() {
        let [a, b] = [(); 2].map(|()| PasswordHash::of("correct horse").unwrap());
        assert_ne!(a, b, "each hash has its own salt");
        let parsed: PasswordHash = a.to_string().parse().unwrap();
        assert!(parsed.is_of("correct horse") && !parsed.is_of("correct horse ") && !parsed.is_of(""));
        assert!(a.to_string().starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{a}");
        assert!(
            !format!("{a:?}").contains("argon2"),
            "Debug output does not contain the hash"
        );
    }

    #[test]
    fn invalid_and_too_costly_password_hashes_are_rejected() {
        let valid = PasswordHash::of("x").unwrap().to_string();
        for (text, error) in [
            ("", CredentialError::NoHash),
            ("secret", CredentialError::NoHash),
            ("$argon2id$v=19$m=19456,t=2,p=1", CredentialError::NoHash),
            (&valid.replace("argon2id", "argon2i"), CredentialError::OtherFunction),
            (&valid.replace("m=19456", "m=4194304"), CredentialError::TooCostly),
            (&valid.replace("t=2", "t=1000"), CredentialError::TooCostly),
        ] {
            assert_eq!(text.parse::<PasswordHash>().unwrap_err(), error, "{text}");
        }
    }

    #[test]
    fn a_token_hash_matches_only_its_token() {
        let (token, hash) = new_token().unwrap();
        assert!(token.starts_with("evk_") && token.len() == 47, "{}", token.len());
        let parsed: TokenHash = hash.to_string().parse().unwrap();
        assert!(parsed.is_same(&TokenHash::of(&token)) && !parsed.is_same(&TokenHash::of("evk_")));
        for invalid in [
            "",
            "ab",
            &"+f".repeat(32),
            &"g0".repeat(32),
            &format!("{hash}0"),
            &"\u{fc}".repeat(32),
        ] {
            assert_eq!(
                invalid.parse::<TokenHash>().unwrap_err(),
                CredentialError::NoDigest,
                "{invalid}"
            );
        }
        assert_eq!(
            TokenHash::of("abc").to_string(),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
    }
}
