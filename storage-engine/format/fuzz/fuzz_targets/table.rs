//! The table of a checkpoint, which has no checksum of its own: its chunks have.
#![no_main]

use bytes::Bytes;
use cairn_format::table::Table;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(table) = Table::decode(&Bytes::copy_from_slice(data)) {
        assert_eq!(&table.encode()[..], data);
    }
});
