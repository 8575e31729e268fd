//! Names that workers give their snapshots and backups.

/// The start of the names of backups that sleeping volumes depend on.
pub const ASLEEP: &str = "asleep.";

/// Whether a backup or a copy has taken the snapshot of this name for itself.
pub fn is_for_backup(snapshot: &str) -> bool {
    let is_hash = |part: &str, digits: usize| part.len() == digits && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    match Vec::from_iter(snapshot.split('-'))[..] {
        ["backup", repository, name] => is_hash(repository, 8) && is_hash(name, 16),
        ["copy", epoch, sequence, id] => {
            epoch.parse::<u64>().and(sequence.parse::<u64>()).is_ok() && is_hash(id.trim_end_matches(".partial"), 16)
        }
        _ => false,
    }
}
