//! Aggregates regions into disks for display. Engines and the catalogue treat each region as a disk, but users see the whole disk.

use std::collections::BTreeMap;

use cairn_api::control::{Disk, DiskCondition, Replacement};
use cairn_api::ids::DiskId;

/// The id of the disk that this is a region of.
pub fn whole(id: &str) -> String {
    id.parse()
        .map_or_else(|_| id.to_owned(), |region: DiskId| region.whole().to_string())
}

/// Sums up the regions of each disk. A disk has the state of its worst region, since a volume cannot use the free space
/// of another region.
pub fn disks(regions: &[Disk]) -> Vec<Disk> {
    let rank = |disk: &Disk| match disk.condition() {
        DiskCondition::Failed | DiskCondition::Unresponsive | DiskCondition::Unclaimed | DiskCondition::Unspecified => {
            0
        }
        DiskCondition::Recovering => 1,
        DiskCondition::Full => 2,
        DiskCondition::NearlyFull => 3,
        DiskCondition::FillingUp => 4,
        DiskCondition::Ok => 5,
    };
    let mut disks: Vec<Disk> = Vec::new();
    for region in regions {
        let disk_id: String = whole(&region.disk_id);
        let Some(disk) = disks
            .iter_mut()
            .find(|disk| disk.disk_id == disk_id && !disk_id.is_empty())
        else {
            disks.push(Disk {
                disk_id,
                regions: region.regions.max(1),
                regions_in_state: region.regions_in_state.max(1),
                ..region.clone()
            });
            continue;
        };
        disk.regions += 1;
        disk.size_bytes += region.size_bytes;
        disk.free_bytes += region.free_bytes;
        disk.used_bytes += region.used_bytes;
        disk.bin_bytes += region.bin_bytes;
        disk.capacity_bytes += region.capacity_bytes;
        disk.replicas += region.replicas;
        disk.removed &= region.removed;
        if rank(region) < rank(disk) {
            disk.state.clone_from(&region.state);
            disk.reported_condition = region.reported_condition;
            (disk.regions_in_state, disk.crowded_volumes) = (0, Vec::new());
        }
        if region.condition() == disk.condition() {
            disk.regions_in_state += 1;
            disk.crowded_volumes.extend_from_slice(&region.crowded_volumes);
        }
    }
    disks
}

/// Sums up the replacements of each disk's regions.
pub fn replacements(regions: impl IntoIterator<Item = Replacement>) -> Vec<Replacement> {
    let mut disks: BTreeMap<String, Replacement> = BTreeMap::new();
    for mut region in regions {
        (region.old_disk_id, region.new_disk_id) = (whole(&region.old_disk_id), whole(&region.new_disk_id));
        let Some(disk) = disks.get_mut(&region.old_disk_id) else {
            disks.insert(region.old_disk_id.clone(), region);
            continue;
        };
        disk.done &= region.done;
        disk.groups += region.groups;
        disk.groups_done += region.groups_done;
        disk.items.extend(region.items);
    }
    disks.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_full_region_shows_and_disks_without_an_id_stay_apart() {
        let id = DiskId::random();
        let region = |number: u8, condition: DiskCondition| Disk {
            disk_id: id.region(number).to_string(),
            state: condition.as_str_name().to_owned(),
            reported_condition: condition.into(),
            used_bytes: 5,
            ..Disk::default()
        };
        let all: Vec<Disk> = disks(&[
            region(2, DiskCondition::Ok),
            Disk::default(),
            region(1, DiskCondition::Full),
            Disk::default(),
            region(0, DiskCondition::Ok),
        ]);
        assert_eq!(
            (all.len(), &all[0]),
            (
                3,
                &Disk {
                    regions: 3,
                    regions_in_state: 1,
                    used_bytes: 15,
                    ..region(0, DiskCondition::Full)
                }
            )
        );
        assert_eq!(disks(&all), all);
    }
}
