//! A copy of the list of volumes, kept current by `WatchVolumes`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_api::control::{Volume, WatchVolumesReply, WatchVolumesRequest};

/// The interval of full resyncs, which pick up details whose change is not reported, such as the name of a client.
const RESYNC_PAUSE: Duration = Duration::from_secs(600);

/// The time within which the engines report a change, so that an update includes it.
pub const LAG: Duration = Duration::from_secs(3);

/// A cached list of volumes, updated page by page. An update that is abandoned changes nothing.
#[derive(Default, Debug)]
pub struct VolumeWatch {
    volumes: BTreeMap<u64, Volume>,
    cursor: WatchVolumesRequest,
    resynced: Option<Instant>,
    pages: Vec<WatchVolumesReply>,
}

impl VolumeWatch {
    /// The first request of an update.
    pub fn begin(&mut self) -> WatchVolumesRequest {
        self.pages.clear();
        if self.resynced.is_none_or(|at| at.elapsed() >= RESYNC_PAUSE) {
            self.cursor = WatchVolumesRequest::default();
        }
        self.cursor
    }

    /// Takes a reply, and returns the next request unless the update is complete.
    pub fn take(&mut self, page: WatchVolumesReply) -> Option<WatchVolumesRequest> {
        let WatchVolumesReply { epoch, serial, .. } = *self.pages.first().unwrap_or(&page);
        if page.epoch != epoch {
            return Some(self.begin());
        }
        let first_volume_id: u64 = page.next_volume_id;
        self.pages.push(page);
        if first_volume_id != 0 {
            return Some(WatchVolumesRequest {
                first_volume_id,
                ..self.cursor
            });
        }
        if epoch != self.cursor.epoch {
            (self.volumes, self.resynced) = (BTreeMap::new(), Some(Instant::now()));
        }
        for page in self.pages.drain(..) {
            page.removed_volume_ids
                .iter()
                .for_each(|id| _ = self.volumes.remove(id));
            self.volumes
                .extend(page.volumes.into_iter().map(|volume| (volume.volume_id, volume)));
        }
        self.cursor = WatchVolumesRequest {
            epoch,
            serial,
            first_volume_id,
        };
        None
    }

    /// All volumes as of the last update, by name.
    #[must_use]
    pub fn volumes(&self) -> Vec<Volume> {
        self.page("", usize::MAX)
    }

    /// Up to `length_max` volumes whose names sort after `after`, by name.
    #[must_use]
    pub fn page(&self, after: &str, length_max: usize) -> Vec<Volume> {
        let mut volumes: Vec<&Volume> = self
            .volumes
            .values()
            .filter(|volume| after.is_empty() || volume.name.as_str() > after)
            .collect();
        volumes.sort_by_key(|volume| &volume.name);
        volumes.into_iter().take(length_max).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(epoch: u64, serial: u64, volume_id: u64, next_volume_id: u64) -> WatchVolumesReply {
        WatchVolumesReply {
            epoch,
            serial,
            volumes: vec![Volume {
                volume_id,
                ..Volume::default()
            }],
            removed_volume_ids: vec![2],
            next_volume_id,
        }
    }

    #[test]
    fn pages_of_two_leaders_are_never_mixed_and_no_change_between_pages_is_skipped() {
        let ids = |watch: &VolumeWatch| Vec::from_iter(watch.volumes().iter().map(|volume| volume.volume_id));
        let mut watch = VolumeWatch::default();
        assert_eq!(watch.take(page(1, 10, 2, 0)), None);
        assert_eq!(
            watch
                .take(page(1, 20, 3, 4))
                .map(|next| (next.serial, next.first_volume_id)),
            Some((10, 4))
        );
        assert_eq!(ids(&watch), [2]);
        watch.take(page(1, 30, 4, 0));
        assert_eq!((ids(&watch), watch.begin().serial), (vec![3, 4], 20));
        watch.take(page(1, 40, 5, 6));
        assert_eq!(watch.take(page(9, 1, 6, 0)).map(|next| next.first_volume_id), Some(0));
        watch.take(page(9, 2, 7, 0));
        assert_eq!(ids(&watch), [7]);
    }

    #[test]
    fn a_page_continues_after_a_name() {
        let mut watch = VolumeWatch::default();
        let named = |name: &str| Volume {
            name: name.to_owned(),
            ..Volume::default()
        };
        watch.volumes.extend((1..).zip(["d", "c", "a", "b"].map(named)));
        assert_eq!(watch.page("a", 2), ["b", "c"].map(named));
        assert_eq!(watch.page("c", 2), [named("d")]);
    }
}
