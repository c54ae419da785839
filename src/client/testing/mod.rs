//! Support for tests, the simulator, fuzzers and benchmarks.

#[cfg(test)]
pub(super) mod fake;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
#[cfg(feature = "measuring")]
pub mod measuring;
#[cfg(test)]
mod transcripts;
