//! The entries of a directory's chunk, which have no checksum of their own.
#![no_main]

use cairn_format::listing::{self, Encoder, Entry};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Ok(entries) = listing::decode(data) else {
        return;
    };
    let mut encoder: Encoder = Encoder::new(4096);
    entries.iter().for_each(|(key, stored)| encoder.push(*key, stored.as_ref()));
    encoder.close();
    let bodies = std::iter::from_fn(|| encoder.pop());
    let again: Vec<Entry> = bodies.flat_map(|(body, _)| listing::decode(&body).unwrap()).collect();
    assert_eq!(again, entries);
});
