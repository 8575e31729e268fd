//! The engine's allocator must not take huge pages from the disks' buffers.

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_shared;

#[test]
fn engines_may_have_huge_pages_where_others_may() -> Result<()> {
    let may = |pid: u32| {
        std::fs::read_to_string(format!("/proc/{pid}/status")).map(|status| status.contains("THP_enabled:\t1"))
    };
    with_shared(|cluster| {
        ensure!(may(cluster.engines[0].pid()?)? || !may(std::process::id())?);
        Ok(())
    })
}
