//! Recognizes credentials by the name of their header, cookie or parameter.

const STEMS: [&[u8]; 10] = [
    b"auth",
    b"cookie",
    b"credential",
    b"jwt",
    b"key",
    b"passw",
    b"secret",
    b"session",
    b"signature",
    b"token",
];

/// Returns true if a word of the name begins or ends like a key or a token: `X-Api-Key`, `apikey`, `Authorization`.
pub fn is_credential_name(name: &[u8]) -> bool {
    let has_stem = |word: &[u8], stem: &[u8]| {
        let Some(rest) = word.len().checked_sub(stem.len()) else {
            return false;
        };
        word[..stem.len()].eq_ignore_ascii_case(stem) || word[rest..].eq_ignore_ascii_case(stem)
    };

    let mut words = name.split(|byte| !byte.is_ascii_alphabetic());
    words.any(|word| STEMS.iter().any(|stem| has_stem(word, stem)))
}
