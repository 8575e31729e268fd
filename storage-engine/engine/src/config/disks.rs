//! Validates the settings of disks: `[disk_defaults]`, and the `[[disk]]` sections on top of them.

use std::path::PathBuf;

use cairn_api::units::ByteSize;
use cairn_catalogue::names::{DEFAULT_POOL, POOL_RULE, is_pool_name};

use super::file::{FileDisk, FileDiskDefaults};
use super::value::{invalid, size};
use super::{ConfigError, DiskConfig, Thresholds};

/// Disks of one engine. Each has a thread and its own registered memory; more belong in a second engine.
pub const DISKS_MAX: usize = 64;
/// The minimum buffer memory of a disk's thread: enough for two maximum-size requests and a few small ones.
pub const MEMORY_BYTES_MIN: u64 = 8 << 20;
/// The maximum buffer memory of a disk's thread: io_uring does not register a larger buffer.
pub const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// The bounds of `map_memory`. A smaller cache would be useless, and no machine has more than the maximum.
const MAP_MEMORY_MIN: u64 = 256 << 10;
const MAP_MEMORY_MAX: u64 = 1 << 40;
/// The bounds of the scrub and flatten rates, in bytes per second.
const RATE_MIN: u64 = 64 << 10;
const RATE_MAX: u64 = 4 << 30;

/// The settings of a disk that has no `[[disk]]` section to override them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskDefaults {
    memory: ByteSize,
    scrub_rate: ByteSize,
    flatten_rate: ByteSize,
    discard: Option<bool>,
    thresholds: Thresholds,
}

impl Default for DiskDefaults {
    fn default() -> Self {
        Self {
            memory: ByteSize(64 << 20),
            scrub_rate: ByteSize(8 << 20),
            flatten_rate: ByteSize(32 << 20),
            discard: None,
            thresholds: Thresholds { warning: 80, alarm: 90 },
        }
    }
}

impl DiskDefaults {
    /// Returns these defaults, overridden by the values that `section` sets.
    pub(super) fn with(self, section: &str, file: &FileDiskDefaults) -> Result<Self, ConfigError> {
        let rate_or = |key: &str, text: &Option<String>, usual: ByteSize, zero: &str| {
            text.as_deref()
                .map_or(Ok(usual), |text| rate(&format!("{section}.{key}"), text, zero))
        };
        let warning: u8 = file.warning_percent.unwrap_or(self.thresholds.warning);
        let alarm: u8 = file.alarm_percent.unwrap_or(self.thresholds.alarm);
        if warning == 0 || warning >= alarm || alarm > 99 {
            let keys = format!("{section}.warning_percent and {section}.alarm_percent");
            let rule = "they must be from 1 to 99, the first below the second";
            return Err(invalid(&keys, format!("{warning} and {alarm}"), rule));
        }
        let buffers = |text: &str| memory(&format!("{section}.memory"), text);
        Ok(Self {
            memory: file.memory.as_deref().map_or(Ok(self.memory), buffers)?,
            scrub_rate: rate_or(
                "scrub_rate",
                &file.scrub_rate,
                self.scrub_rate,
                "to scrub the disk only on demand",
            )?,
            flatten_rate: rate_or("flatten_rate", &file.flatten_rate, self.flatten_rate, "for no limit")?,
            discard: file.discard.or(self.discard),
            thresholds: Thresholds { warning, alarm },
        })
    }

    /// The configuration of a disk with these settings. An empty `pool` means that no replicas are placed on it.
    pub(crate) const fn disk(self, path: PathBuf, pool: String) -> DiskConfig {
        DiskConfig {
            path,
            pool,
            memory: self.memory,
            scrub_rate: self.scrub_rate,
            flatten_rate: self.flatten_rate,
            discard: self.discard,
            map_memory: None,
            thresholds: self.thresholds,
        }
    }
}

pub(super) fn disks(files: Vec<FileDisk>, defaults: DiskDefaults) -> Result<Vec<DiskConfig>, ConfigError> {
    if files.len() > DISKS_MAX {
        return Err(invalid(
            "disk",
            format!("{} sections", files.len()),
            format!("at most {DISKS_MAX} disks an engine"),
        ));
    }
    let mut disks: Vec<DiskConfig> = Vec::with_capacity(files.len());
    for file in files {
        let disk = disk(file, defaults)?;
        if disks.iter().any(|other| same_place(&other.path, &disk.path)) {
            return Err(invalid(
                "disk.path",
                disk.path.display(),
                "the same disk is configured twice",
            ));
        }
        disks.push(disk);
    }
    Ok(disks)
}

/// Whether two paths lead to the same file: `/dev/sdb` and a link to it are one disk.
fn same_place(one: &std::path::Path, other: &std::path::Path) -> bool {
    let resolve = |path: &std::path::Path| path.canonicalize().unwrap_or_else(|_| PathBuf::from(path));
    resolve(one) == resolve(other)
}

/// Parses a rate in bytes per second. `zero` says, for the error message, what a rate of 0 means.
fn rate(key: &str, text: &str, zero: &str) -> Result<ByteSize, ConfigError> {
    let rate = size(key, text)?;
    if rate.0 == 0 || (RATE_MIN..=RATE_MAX).contains(&rate.0) {
        return Ok(rate);
    }
    let (min, max) = (ByteSize(RATE_MIN), ByteSize(RATE_MAX));
    let rule = format!("it must be {min} to {max} per second, or 0 {zero}");
    Err(invalid(key, text, rule))
}

fn disk(file: FileDisk, defaults: DiskDefaults) -> Result<DiskConfig, ConfigError> {
    let own = FileDiskDefaults {
        memory: file.memory,
        scrub_rate: file.scrub_rate,
        flatten_rate: file.flatten_rate,
        discard: file.discard,
        warning_percent: file.warning_percent,
        alarm_percent: file.alarm_percent,
    };
    let pool: String = file.pool.unwrap_or_else(|| DEFAULT_POOL.to_owned());
    if !is_pool_name(&pool) {
        return Err(invalid("disk.pool", pool, POOL_RULE));
    }
    Ok(DiskConfig {
        map_memory: file.map_memory.as_deref().map(map_memory).transpose()?,
        ..defaults.with("disk", &own)?.disk(file.path, pool)
    })
}

fn memory(key: &str, text: &str) -> Result<ByteSize, ConfigError> {
    let memory: ByteSize = size(key, text)?;
    if (MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&memory.0) {
        return Ok(memory);
    }
    let (min, max): (ByteSize, ByteSize) = (ByteSize(MEMORY_BYTES_MIN), ByteSize(MEMORY_BYTES_MAX));
    Err(invalid(key, text, format!("it must be {min} to {max}")))
}

fn map_memory(text: &str) -> Result<ByteSize, ConfigError> {
    let memory: ByteSize = size("disk.map_memory", text)?;
    if memory.0 != 0 && !(MAP_MEMORY_MIN..=MAP_MEMORY_MAX).contains(&memory.0) {
        let (min, max): (ByteSize, ByteSize) = (ByteSize(MAP_MEMORY_MIN), ByteSize(MAP_MEMORY_MAX));
        let rule = format!("it must be {min} to {max}, or 0 for as much as the maps need");
        return Err(invalid("disk.map_memory", text, rule));
    }
    Ok(memory)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{Config, Overrides};
    use super::*;

    fn parse(sections: &str) -> Result<Config, ConfigError> {
        let text = format!("name = 'a'\ndata_dir = '/a'\n{sections}");
        Config::parse(Path::new("engine.toml"), &text, &Overrides::default())
    }

    #[test]
    fn defaults_hold_for_added_disks_and_for_what_a_section_leaves_open() {
        let config: Config =
            parse("[disk_defaults]\nscrub_rate = '0'\nalarm_percent = 85\n[[disk]]\npath = '/d'\nscrub_rate = '1MiB'")
                .unwrap();
        let added: DiskConfig = config.disk_defaults.disk("/e".into(), DEFAULT_POOL.to_owned());
        assert_eq!((added.scrub_rate.0, added.thresholds.alarm), (0, 85));
        assert_eq!(
            (config.disks[0].scrub_rate.0, config.disks[0].thresholds.alarm),
            (1 << 20, 85)
        );
        let refusal: String = parse("[disk_defaults]\nmemory = '1MiB'").unwrap_err().to_string();
        assert!(refusal.contains("disk_defaults.memory"), "{refusal}");
    }
}
