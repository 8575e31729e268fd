//! Programs that are Go modules, built once a machine.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;

use crate::Tool;

/// Where the program is.
pub fn program(module: &str, version: &str) -> Result<PathBuf> {
    let name: &str = module.rsplit('/').next().unwrap_or(module);
    let home = || std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache"));
    let cache: PathBuf = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(home)
        .unwrap_or_else(std::env::temp_dir);
    let dir: PathBuf = cache.join("cairn").join(format!("{name}-{version}"));
    if !dir.join(name).exists() {
        eprintln!("installing: {module}@{version} (built from source: some minutes)");
        let install = Tool::new("go").args(["install", "-trimpath", &format!("{module}@{version}")]);
        let install = install
            .env("GOBIN", &dir)
            .env("CGO_ENABLED", "0")
            .env("GOFLAGS", "-buildvcs=false")
            .env("GOTOOLCHAIN", "auto");
        install.timeout(Duration::from_secs(1800)).ok()?;
    }
    Ok(dir.join(name))
}
