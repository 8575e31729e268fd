//! `[audit]`: where the audit log is.

use std::path::Path;

use super::ConfigError;
use super::file::FileAudit;
use super::value::{invalid, size};
use crate::audit::AuditConfig;

const FILE_NAME: &str = "audit.log";
const SIZE: &str = "16MiB";
const SIZE_MIN: u64 = 64 << 10;
const SIZE_MAX: u64 = 1 << 30;
const FILES: u32 = 4;
const FILES_MAX: u32 = 1000;

/// Validates `[audit]`. Returns `None` if the audit log is disabled.
pub(super) fn check(file: FileAudit, data_dir: &Path) -> Result<Option<AuditConfig>, ConfigError> {
    let text = file.size.as_deref().unwrap_or(SIZE);
    let bytes_max = size("audit.size", text)?.0;
    if !(SIZE_MIN..=SIZE_MAX).contains(&bytes_max) {
        return Err(invalid("audit.size", text, "it must be 64KiB to 1GiB"));
    }
    let files_max = file.files.unwrap_or(FILES);
    if files_max > FILES_MAX {
        let rule = format!("it must be 0 to {FILES_MAX}");
        return Err(invalid("audit.files", files_max, rule));
    }
    let path = file.path.unwrap_or_else(|| data_dir.join(FILE_NAME));
    Ok((files_max > 0).then_some(AuditConfig {
        path,
        bytes_max,
        files_max,
    }))
}
