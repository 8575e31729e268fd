//! The moments that users name for a revert.

use std::time::SystemTime;

use cairn_api::history::UNDO_PREFIX;
use cairn_api::units::parse_time;
pub(crate) use cairn_backup::now_unix_s;

/// Reads `15m ago`.
pub(crate) fn relative(text: &str) -> Option<u64> {
    Some(now_unix_s().saturating_sub(parse_time(text.strip_suffix(" ago")?)?.as_secs()))
}

/// Turns `15m ago` into a time, and leaves anything else.
pub(crate) fn absolute(text: &str) -> String {
    relative(text).map_or_else(|| text.to_owned(), cairn_backup::time_text)
}

/// A name that no earlier revert has used.
pub(crate) fn undo_name() -> String {
    let millisecond: u32 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().subsec_millis();
    format!("{UNDO_PREFIX}{}-{millisecond:03}", cairn_backup::name_at(now_unix_s()))
}
