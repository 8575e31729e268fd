//! Relative times such as `15m ago`, and the names of undo snapshots.

use std::time::SystemTime;

use cairn_api::history::UNDO_PREFIX;
use cairn_api::units::parse_time;
pub(crate) use cairn_backup::now_unix_s;

/// Parses `15m ago` into a Unix time.
pub(crate) fn relative(text: &str) -> Option<u64> {
    Some(now_unix_s().saturating_sub(parse_time(text.strip_suffix(" ago")?)?.as_secs()))
}

/// Turns `15m ago` into a timestamp, and returns any other text unchanged.
pub(crate) fn absolute(text: &str) -> String {
    relative(text).map_or_else(|| text.to_owned(), cairn_backup::time_text)
}

/// A name for an undo snapshot that no earlier revert has used.
pub(crate) fn undo_name() -> String {
    let millisecond: u32 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().subsec_millis();
    format!("{UNDO_PREFIX}{}-{millisecond:03}", cairn_backup::name_at(now_unix_s()))
}
