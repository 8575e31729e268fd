//! Names the volumes that still have the data key of one that was deleted.
//!
//! A clone has its source's data key for life, so volumes share a key if their origins lead to the same volume. That one may be gone.
//! A purged volume's own origin is forgotten, so a clone of a clone records the key's first owner when it is created.

use cairn_api::ids::GroupId;
use cairn_catalogue::commands::encryption::first_owner;
use cairn_catalogue::names::some_of;
use cairn_catalogue::{Catalogue, VolumeRecord};

/// A warning for a permanent deletion between these two catalogues, if other volumes still have the volume's data key.
pub(crate) fn warning(before: &Catalogue, after: &Catalogue, group: GroupId) -> Option<String> {
    let deleted: &VolumeRecord = before.volumes.get(&group).filter(|own| own.encryption.is_some())?;
    let first: GroupId = first_owner(before, group);
    let has_key = |own: &&VolumeRecord| {
        own.encryption.as_ref().is_some_and(|key| !key.is_erased()) && first_owner(before, own.group) == first
    };
    let describe = |own: &VolumeRecord| match own.hidden {
        true => format!("'{}' (in the bin, or kept for its snapshots)", own.name),
        false => format!("'{}'", own.name),
    };
    let names: Vec<String> = after.volumes.values().filter(has_key).map(describe).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the data key of volume '{}' is not erased until these are permanently deleted: {}",
            deleted.name,
            some_of(&names)
        )
    })
}

#[cfg(test)]
mod tests {
    use cairn_api::limits::VolumeLimits;
    use cairn_catalogue::samples::{add_volume, disk, node, planned, run, sample};
    use cairn_catalogue::{CloneOrigin, Command, Source, codec};

    use super::*;

    fn create_encrypted(catalogue: &mut Catalogue, number: u64, name: &str, source: Option<Source>) {
        let create = Command::CreateVolume {
            name: name.to_owned(),
            size_bytes: 1 << 20,
            places: vec![(node(1), disk(1))],
            limits: VolumeLimits::default(),
            encryption: Some(planned(number, 1)),
            source,
        };
        run(catalogue, &create).unwrap();
    }

    fn told(before: &Catalogue, group: GroupId) -> Option<String> {
        let mut after: Catalogue = before.clone();
        after.volumes.remove(&group);
        warning(before, &after, group)
    }

    #[test]
    fn a_deletion_names_the_sources_clones_and_siblings_that_keep_its_key() {
        let mut before: Catalogue = sample(1);
        for (number, name) in (2..).zip(["source", "clone", "sibling", "stranger"]) {
            create_encrypted(&mut before, number, name, None);
        }
        let plain: GroupId = add_volume(&mut before, "plain", 1 << 20, &[1]);
        let origin = CloneOrigin {
            group: GroupId(2),
            snapshot: cairn_api::ids::SnapshotId(1),
            size_bytes: 1 << 20,
            name: "source".to_owned(),
            backup: String::new(),
            whole: Vec::new(),
            is_released: true,
            is_lost: false,
            key_owner: None,
        };
        for clone in [3, 4] {
            before
                .volumes
                .update(GroupId(clone), |own| own.origin = Some(origin.clone()))
                .unwrap();
        }
        assert!(told(&before, GroupId(2)).unwrap().ends_with(": 'clone', 'sibling'"));
        assert!(told(&before, GroupId(3)).unwrap().ends_with(": 'source', 'sibling'"));
        assert_eq!((told(&before, GroupId(5)), told(&before, plain)), (None, None));
        before.volumes.remove(&GroupId(2));
        assert!(told(&before, GroupId(3)).unwrap().ends_with(": 'sibling'"));
    }

    #[test]
    fn a_deletion_names_a_volume_that_has_its_key_through_a_purged_clone() {
        let mut before: Catalogue = sample(1);
        for (number, name) in (2..).zip(["a", "b", "c"]) {
            let source = (number > 2).then(|| Source {
                backup: None,
                group: GroupId(number - 1),
                snapshot: None,
                created_unix_s: 0,
            });
            create_encrypted(&mut before, number, name, source);
        }
        before = codec::decode_catalogue(&codec::encode_catalogue(&before)).unwrap();
        before.volumes.remove(&GroupId(3));
        assert!(told(&before, GroupId(2)).unwrap().ends_with(": 'c'"));
        assert!(told(&before, GroupId(4)).unwrap().ends_with(": 'a'"));
    }
}
