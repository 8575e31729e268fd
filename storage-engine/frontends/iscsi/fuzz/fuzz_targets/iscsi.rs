//! Arbitrary traffic for the login, discovery and two sessions of one unit.
#![no_main]

#[path = "../../tests/target/arbitrary.rs"]
mod arbitrary;
#[path = "../../tests/target/initiator.rs"]
mod initiator;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| arbitrary::run(bytes));
