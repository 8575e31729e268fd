//! The former replicas that have lately offered their blocks to the volumes that are led here ([`cairn_catalogue::donors`]).

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId};
use tokio::time::Instant;

/// A donor that has not renewed its offer for this long is dropped, or the verification could never end for the other
/// donors.
const OFFER_AGE_MAX: Duration = Duration::from_secs(60);

/// A replica on this engine: its disk and its group.
pub(crate) type Recipient = (DiskId, GroupId);

/// When each donor's disk last made its offer.
#[derive(Default)]
pub(crate) struct Donors(BTreeMap<Recipient, BTreeMap<DiskId, Instant>>);

impl Donors {
    pub(crate) fn offer(&mut self, recipient: Recipient, donor: DiskId, now: Instant) {
        self.0.entry(recipient).or_default().insert(donor, now);
    }

    /// The disks of a replica's donors. The order is fixed, since a changed list restarts a verification.
    pub(crate) fn of(&self, recipient: Recipient) -> Vec<DiskId> {
        self.0
            .get(&recipient)
            .into_iter()
            .flat_map(BTreeMap::keys)
            .copied()
            .collect()
    }

    /// Forgets old offers, and returns the replicas that have fewer donors now.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<Recipient> {
        let mut changed: Vec<Recipient> = Vec::new();
        self.0.retain(|recipient, offers| {
            let before: usize = offers.len();
            offers.retain(|_, at| now.duration_since(*at) < OFFER_AGE_MAX);
            changed.extend((offers.len() < before).then_some(*recipient));
            !offers.is_empty()
        });
        changed
    }
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::disk;

    use super::*;

    #[test]
    fn only_a_donor_that_renews_its_offer_stays() {
        let (mut donors, start, recipient): (Donors, Instant, Recipient) =
            (Donors::default(), Instant::now(), (disk(1), GroupId(2)));
        donors.offer(recipient, disk(3), start);
        donors.offer(recipient, disk(2), start);
        donors.offer(recipient, disk(3), start + OFFER_AGE_MAX / 2);
        assert_eq!(donors.expire(start + OFFER_AGE_MAX / 2), []);
        assert_eq!(donors.of(recipient), [disk(2), disk(3)]);
        assert_eq!(donors.expire(start + OFFER_AGE_MAX), [recipient]);
        assert_eq!(donors.of(recipient), [disk(3)]);
    }
}
