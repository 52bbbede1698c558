//! Random numbers. Code that makes decisions gets a [`Rng`] as an argument. Only its callers create one, and tests
//! create it from a seed.

/// A fast random number generator. It is not suitable for secrets.
#[derive(Clone, Debug)]
pub struct Rng(fastrand::Rng);

impl Rng {
    /// Creates a generator with a random seed.
    #[expect(
        clippy::disallowed_methods,
        reason = "the one place that takes a seed from the system"
    )]
    pub fn new() -> Self {
        Self(fastrand::Rng::new())
    }

    /// Creates a generator that always returns the same sequence for the same seed.
    pub fn from_seed(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    /// Returns a number from 0 to `bound`, exclusive. `bound` must not be 0.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0.usize(..bound)
    }

    /// Returns a number from 0 to 1, exclusive.
    pub fn fraction(&mut self) -> f64 {
        self.0.f64()
    }

    /// Returns 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0.u64(..)
    }
}

impl Default for Rng {
    fn default() -> Self {
        Self::new()
    }
}
