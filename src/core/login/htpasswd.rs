//! Verifies the password hashes of htpasswd files: bcrypt, apr1, SHA-256 and SHA-512.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use md5::{Digest, Md5};
use sha_crypt::{PasswordVerifier, ShaCrypt};

/// Highest cost of bcrypt. A check then takes about a second.
const BCRYPT_COST_MAX: u32 = 14;
const SHA_ROUNDS_MAX: u32 = 1_000_000;
/// Maximum length of a password, as in htpasswd. The time of some functions grows with its square.
const PASSWORD_BYTES_MAX: usize = 255;
/// The digits in which crypt(3) writes six bits.
const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Returns whether a hash can be checked in reasonable time; `None`: it is damaged, or of another function.
pub(super) fn is_affordable(hash: &str) -> Option<bool> {
    let has_form = |salt: &str, digest: &str, length: usize| {
        (1..=16).contains(&salt.len())
            && digest.len() == length
            && salt.bytes().chain(digest.bytes()).all(|byte| DIGITS.contains(&byte))
    };
    let sha_length = |function: &str| if function == "5" { 43 } else { 86 };

    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", _, _] => Some(hash.parse::<bcrypt::HashParts>().ok()?.get_cost() <= BCRYPT_COST_MAX),
        ["", "apr1", salt, digest] => has_form(salt, digest, 22).then_some(true),
        ["", function @ ("5" | "6"), salt, digest] => has_form(salt, digest, sha_length(function)).then_some(true),
        ["", function @ ("5" | "6"), rounds, salt, digest] if has_form(salt, digest, sha_length(function)) => {
            Some(rounds.strip_prefix("rounds=")?.parse::<u32>().ok()? <= SHA_ROUNDS_MAX)
        }
        _ => None,
    }
}

/// Returns true if a hash that [`is_affordable`] accepts is that of `password`.
pub(super) fn verify(hash: &str, password: &str) -> bool {
    let password = password.as_bytes();
    if password.len() > PASSWORD_BYTES_MAX {
        return false;
    }

    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "apr1", salt, digest] => {
            verify_slices_are_equal(&apr1(password, salt.as_bytes()), digest.as_bytes()).is_ok()
        }
        ["", "5" | "6", ..] => ShaCrypt::default().verify_password(password, hash).is_ok(),
        _ => bcrypt::verify(password, hash).unwrap_or(false),
    }
}

/// Hashes a password with Apache's variant of MD5-crypt, and returns the encoded digest. The steps look arbitrary, but
/// the format prescribes each of them. Crates for this format would add second copies of other hash functions.
fn apr1(password: &[u8], salt: &[u8]) -> Vec<u8> {
    let alternate = Md5::digest([password, salt, password].concat());
    let mut input = [password, b"$apr1$", salt].concat();
    input.extend(alternate.iter().cycle().take(password.len()));

    // Append one byte for each bit of the length, from the lowest bit on.
    let mut length_bits = password.len();
    while length_bits > 0 {
        input.push(if length_bits & 1 == 1 { 0 } else { password[0] });
        length_bits >>= 1;
    }

    let mut digest = Md5::digest(input);
    for round in 0..1_000 {
        let (first, last) = if round % 2 == 1 {
            (password, &digest[..])
        } else {
            (&digest[..], password)
        };
        let round_salt: &[u8] = if round % 3 == 0 { &[] } else { salt };
        let round_password: &[u8] = if round % 7 == 0 { &[] } else { password };
        digest = Md5::digest([first, round_salt, round_password, last].concat());
    }
    encode_apr1_digest(&digest[..])
}

/// Writes the 16 bytes of a digest in the order of MD5-crypt, with six bits in each digit.
fn encode_apr1_digest(digest: &[u8]) -> Vec<u8> {
    const GROUPS: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];

    let mut digits = Vec::new();
    for group in GROUPS {
        let value = group
            .iter()
            .fold(0, |value, &position| value << 8 | usize::from(digest[position]));
        digits.extend((0..=group.len()).map(|digit| DIGITS[value >> (6 * digit) & 63]));
    }
    digits
}
