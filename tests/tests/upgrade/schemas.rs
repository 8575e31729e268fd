//! Protobuf ignores a field that it does not know, so a renumbered one is lost without an error. Running engines show that only for the
//! fields that a test sets. This compares all of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use cairn_tests::{previous, schema};

const SCHEMAS: [&str; 2] = [
    "storage-engine/catalogue/proto/meta.proto",
    "storage-engine/api/proto/control.proto",
];

#[test]
fn every_field_of_the_catalogue_and_the_control_api_keeps_its_number_and_type() -> Result<()> {
    for file in SCHEMAS {
        let read = |root: &Path| fs::read_to_string(root.join(file)).map(|text| schema::declarations(&text));
        let old: BTreeSet<String> = read(&previous::source()?)?;
        let new: BTreeSet<String> = read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))?;
        ensure!(
            old.len() > 100,
            "only {} declarations were found in the previous {file}",
            old.len()
        );
        ensure!(old.is_subset(&new), "{file} has lost {:#?}", &old - &new);
    }
    Ok(())
}
