//! Runs a program under callgrind, which counts its instructions.

use std::path::Path;

use cairn_tests::Tool;

/// Callgrind, which counts only where further options say, and writes its profiles to a folder.
pub(crate) fn command(profiles: &Path) -> Tool {
    Tool::new("valgrind")
        .args([
            "--tool=callgrind",
            "--collect-atstart=no",
            "--compress-strings=no",
            "--compress-pos=no",
        ])
        .arg(format!("--callgrind-out-file={}/callgrind", profiles.display()))
        // The allocator would give memory back by the clock.
        .env("MIMALLOC_PURGE_DELAY", "-1")
        // String instructions would count once for each byte.
        .env(
            "GLIBC_TUNABLES",
            "glibc.cpu.x86_rep_stosb_threshold=1073741824:glibc.cpu.x86_rep_movsb_threshold=1073741824",
        )
}

/// All that one profile has counted.
pub(crate) fn total(profile: &str) -> Option<u64> {
    profile
        .lines()
        .find_map(|line| line.strip_prefix("totals:"))?
        .trim()
        .parse()
        .ok()
}
