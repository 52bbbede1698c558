//! Test bodies of any length that need no storage: each byte is a function of its offset, so sender and receiver know
//! the expected content.

use std::sync::OnceLock;

use xxhash_rust::xxh3::Xxh3Default;

/// A prime slightly below 1 MiB. It is no multiple of any buffer size, so lost, repeated and swapped buffers are
/// detected.
const PERIOD_BYTES: usize = 1_048_573;

/// The content of test bodies.
#[derive(Debug)]
pub struct Pattern {
    /// Two periods, so that any slice of up to one period is contiguous.
    bytes: Vec<u8>,
}

impl Pattern {
    /// Returns the pattern that all tests share.
    pub fn shared() -> &'static Self {
        static PATTERN: OnceLock<Pattern> = OnceLock::new();
        PATTERN.get_or_init(|| {
            let mut bytes = vec![0; PERIOD_BYTES];
            fastrand::Rng::with_seed(0x00EE_7EE1).fill(&mut bytes);
            bytes.extend_from_within(..);
            Self { bytes }
        })
    }

    /// Returns `length` bytes from `offset` on, but at most one period (slightly less than 1 MiB).
    pub fn at(&self, offset: u64, length: usize) -> &[u8] {
        let start = usize::try_from(offset % PERIOD_BYTES as u64).expect("a remainder is small");
        &self.bytes[start..start + length.min(PERIOD_BYTES)]
    }

    /// Returns the offset of the first wrong byte of `got`, which starts at `offset` of the body.
    pub fn difference(&self, offset: u64, got: &[u8]) -> Option<u64> {
        let mut at = offset;
        for part in got.chunks(PERIOD_BYTES) {
            let expected = self.at(at, part.len());
            if part != expected {
                let inside = part
                    .iter()
                    .zip(expected)
                    .position(|(got, expected)| got != expected)
                    .unwrap_or(0);
                return Some(at + inside as u64);
            }
            at += part.len() as u64;
        }
        None
    }

    /// Returns the first `length` bytes.
    pub fn body(&self, length: usize) -> Vec<u8> {
        let mut body = Vec::with_capacity(length);
        while body.len() < length {
            body.extend_from_slice(self.at(body.len() as u64, length - body.len()));
        }
        body
    }

    /// Returns the digest of the first `length` bytes.
    pub fn digest(&self, length: u64) -> u64 {
        let mut digest = Digest::default();
        while digest.bytes < length {
            let left = usize::try_from(length - digest.bytes).unwrap_or(usize::MAX);
            digest.update(self.at(digest.bytes, left));
        }
        digest.value()
    }
}

/// An incremental XXH3 digest that also counts bytes.
#[derive(Clone, Default)]
pub struct Digest {
    hash: Xxh3Default,
    /// Number of bytes so far.
    pub bytes: u64,
}

impl Digest {
    /// Adds bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
    }

    /// Returns the digest so far.
    pub fn value(&self) -> u64 {
        self.hash.digest()
    }
}

impl std::fmt::Debug for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes, {:016x}", self.bytes, self.value())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn difference_finds_a_missing_byte() {
        let pattern = Pattern::shared();
        let mut body = pattern.body(3_000_000);
        assert_eq!(pattern.difference(0, &body), None);
        assert_eq!(pattern.difference(2_000_000, &body[2_000_000..]), None);
        body.remove(1_500_000);
        assert!(
            pattern
                .difference(0, &body)
                .is_some_and(|at| (1_500_000..1_500_020).contains(&at))
        );
        let mut digest = Digest::default();
        digest.update(&pattern.body(2_100_000));
        assert_eq!(digest.value(), pattern.digest(2_100_000));
    }
}
