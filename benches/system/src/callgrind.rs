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

/// How often one profile has seen calls of the functions whose names end so.
pub(crate) fn calls(profile: &str, name_end: &str) -> u64 {
    let pairs = profile.lines().zip(profile.lines().skip(1));
    let named = pairs.filter(|(line, _)| line.starts_with("cfn=") && line.ends_with(name_end));
    named
        .filter_map(|(_, next)| next.strip_prefix("calls=")?.split(' ').next()?.parse::<u64>().ok())
        .sum()
}
