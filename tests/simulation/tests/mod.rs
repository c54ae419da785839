//! The tests of `cargo test --example simulate`.

mod mutants;
mod scenarios;
mod seeds;
