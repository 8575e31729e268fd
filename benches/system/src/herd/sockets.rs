//! The traffic of processes, from the kernel's counters for their TCP connections.

use std::collections::BTreeMap;

use anyhow::Result;
use cairn_tests::Tool;

/// A counter of `ss`, summed over each process's established connections that match a filter.
pub(super) fn by_process(counter: &str, filter: &str) -> Result<BTreeMap<u32, f64>> {
    let listing: String = Tool::new("ss")
        .args(["-HOtnip", "state", "established"])
        .args(filter.split_whitespace())
        .ok()?
        .stdout;
    Ok(sums(&listing, counter))
}

fn sums(listing: &str, counter: &str) -> BTreeMap<u32, f64> {
    let mut sums: BTreeMap<u32, f64> = BTreeMap::new();
    for line in listing.lines() {
        let after = |label: &str| line.split_once(label)?.1.split([' ', ',']).next();
        if let Some(pid) = after(",pid=").and_then(|text| text.parse().ok()) {
            *sums.entry(pid).or_default() += after(&format!(" {counter}:"))
                .and_then(|text| text.parse().ok())
                .unwrap_or(0.0);
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_summed_by_process_and_is_zero_if_left_out() {
        let listing: &str = "users:((a,pid=7,fd=3)) data_segs_out:9 segs_out:2\nusers:((a,pid=7,fd=4)) segs_out:3 x\n\
                             users:((b,pid=8,fd=4)) x\nnobody segs_out:1";
        assert_eq!(sums(listing, "segs_out"), BTreeMap::from([(7, 5.0), (8, 0.0)]));
    }
}
