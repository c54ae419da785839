//! The tests of `cargo test --example simulate`.

mod mutants;
mod seeds;
