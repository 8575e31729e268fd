//! Divides a thread's memory for requests among its volumes, so that blocked volumes and stalled clients stop no others.
//!
//! A volume is not known to be blocked until it has taken memory, and a write that may have been proposed cannot be dropped. So
//! nothing here depends on getting memory back from anybody else:
//!
//! - **The floor.** A volume that holds less than [`FLOOR_BYTES`] may always begin a request. What it holds then returns when it
//!   makes progress, so a volume that can progress is never refused for good. A write passes through the floor in pieces.
//! - **The common part.** Beyond its floor a volume borrows, up to twice what it leaves to the others. A lone volume gets two thirds,
//!   and busy ones converge on equal parts (dynamic thresholds: Choudhury and Hahne, IEEE/ACM Transactions on Networking, 1998).
//! - **The stalled part.** What waits for a client rather than for the volume is moved here, and so keeps neither the volume's other
//!   connections nor other volumes waiting. One connection of each volume always fits, whatever other volumes have put there.
//!   What does not fit stays with its volume.
//! - **Short reads.** While a stalled client does not fit, its volume's connections that hold nothing may begin a short read. Short is an
//!   equal part of the stalled part's size for each connection, and at most the floor.
//!
//! Otherwise admission does not depend on a request's size, so short requests cannot starve a long one. If no request is longer than
//! `R`, all holdings together are at most the common part, the stalled part, a short read for each connection, and for each volume
//! `FLOOR_BYTES + R` and one stalled connection. No bound is possible without a term for each volume: each must be allowed to try.
//!
//! Reads and writes have a [`Shares`] each, so that reads go on while writes wait. Each snapshot counts as a volume, so that a
//! throttled backup takes nothing from the floor of the live volume.

use std::collections::BTreeMap;

use cairn_api::block::CUT_BYTES;
use cairn_api::ids::{GroupId, SnapshotId};
use slab::Slab;

/// What every volume may hold, whatever the others do: one piece of a long write.
pub(crate) const FLOOR_BYTES: u64 = CUT_BYTES;
/// A volume may borrow this many times what is left of the common part.
const BORROWING_FACTOR: u64 = 2;

/// A live volume or one of its snapshots.
pub(crate) type Export = (GroupId, Option<SnapshotId>);

/// Names an export's account for as long as one of its [`Holding`]s exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AccountId(usize);

struct Account {
    export: Export,
    holdings: usize,
    /// What its holdings have outside the stalled part.
    bytes: u64,
    stalled_bytes: u64,
    /// How many of its holdings are stalled, and do not fit into the stalled part.
    stuck: usize,
}

/// What one connection holds. It must be returned with [`Shares::leave`].
#[derive(Debug)]
pub(crate) struct Holding {
    account: AccountId,
    bytes: u64,
    /// How much of `bytes` is in the stalled part.
    stalled_bytes: u64,
    is_stuck: bool,
}

impl Holding {
    pub(crate) const fn account(&self) -> AccountId {
        self.account
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// How much of `bytes`, which wait for the client, is not in the stalled part.
    pub(crate) fn in_share(&self, bytes: u64) -> u64 {
        bytes.min(self.bytes).saturating_sub(self.stalled_bytes)
    }
}

/// The accounts of all exports of a thread, for one direction.
pub(crate) struct Shares {
    common_bytes: u64,
    stalled_bytes_max: u64,
    accounts: Slab<Account>,
    by_export: BTreeMap<Export, AccountId>,
    holdings: u64,
    held_bytes: u64,
    borrowed_bytes: u64,
    stalled_bytes: u64,
}

const fn borrowed(bytes: u64) -> u64 {
    bytes.saturating_sub(FLOOR_BYTES)
}

impl Shares {
    pub(crate) fn new(common_bytes: u64, stalled_bytes_max: u64) -> Self {
        Self {
            common_bytes,
            stalled_bytes_max,
            accounts: Slab::new(),
            by_export: BTreeMap::new(),
            holdings: 0,
            held_bytes: 0,
            borrowed_bytes: 0,
            stalled_bytes: 0,
        }
    }

    /// An empty holding for a new connection.
    pub(crate) fn join(&mut self, export: Export) -> Holding {
        let account: AccountId = *self.by_export.entry(export).or_insert_with(|| {
            AccountId(self.accounts.insert(Account {
                export,
                stuck: 0,
                holdings: 0,
                bytes: 0,
                stalled_bytes: 0,
            }))
        });
        self.accounts[account.0].holdings += 1;
        self.holdings += 1;
        Holding {
            is_stuck: false,
            account,
            bytes: 0,
            stalled_bytes: 0,
        }
    }

    pub(crate) fn leave(&mut self, mut holding: Holding) {
        self.set(&mut holding, 0);
        self.holdings -= 1;
        let account: &mut Account = &mut self.accounts[holding.account.0];
        account.holdings -= 1;
        if account.holdings == 0 {
            let closed: Account = self.accounts.remove(holding.account.0);
            self.by_export.remove(&closed.export);
        }
    }

    pub(crate) const fn holdings(&self) -> u64 {
        self.holdings
    }

    /// The sum of all holdings.
    pub(crate) const fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    /// Whether an export may begin another request.
    pub(crate) fn admits(&self, account: AccountId) -> bool {
        self.fits(account, 1)
    }

    /// Whether a connection may begin a read of this length.
    pub(crate) fn admits_read(&self, holding: &Holding, bytes: u64) -> bool {
        self.admits(holding.account)
            || (holding.bytes == 0
                && self.accounts[holding.account.0].stuck > 0
                && bytes <= FLOOR_BYTES.min(self.stalled_bytes_max / self.holdings))
    }

    /// Whether an export that has to wait could begin a request if it held `bytes` less.
    pub(crate) fn waits_for(&self, account: AccountId, bytes: u64) -> bool {
        let before: u64 = self.accounts[account.0].bytes;
        !self.admits(account) && self.allows(before, before.saturating_sub(bytes) + 1)
    }

    /// Whether an export stays within its share if it takes `bytes` more.
    pub(crate) fn fits(&self, account: AccountId, bytes: u64) -> bool {
        let before: u64 = self.accounts[account.0].bytes;
        self.allows(before, before + bytes)
    }

    /// Whether an export that holds `before` bytes may hold `after` bytes.
    const fn allows(&self, before: u64, after: u64) -> bool {
        let own: u64 = borrowed(after);
        let all: u64 = self.borrowed_bytes - borrowed(before) + own;
        own <= BORROWING_FACTOR * self.common_bytes.saturating_sub(all)
    }

    /// Records how much a connection holds. What it releases leaves the stalled part first.
    pub(crate) fn set(&mut self, holding: &mut Holding, bytes: u64) {
        if bytes != holding.bytes {
            let released: u64 = holding.bytes.saturating_sub(bytes);
            let stalled_bytes: u64 = holding.stalled_bytes.saturating_sub(released);
            self.book(holding, bytes, stalled_bytes);
        }
    }

    /// Moves bytes that wait for a client to the stalled part, until `bytes` of the holding are there. False if they do
    /// not fit. One connection of each export always fits.
    pub(crate) fn set_aside(&mut self, holding: &mut Holding, bytes: u64) -> bool {
        let stalled_bytes: u64 = bytes.min(holding.bytes);
        if stalled_bytes <= holding.stalled_bytes {
            return true;
        }
        let others: u64 = self.stalled_bytes - holding.stalled_bytes;
        let is_alone: bool = self.accounts[holding.account.0].stalled_bytes == holding.stalled_bytes;
        self.set_stuck(holding, !is_alone && others + stalled_bytes > self.stalled_bytes_max);
        if holding.is_stuck {
            return false;
        }
        let total: u64 = holding.bytes;
        self.book(holding, total, stalled_bytes);
        true
    }

    fn set_stuck(&mut self, holding: &mut Holding, is_stuck: bool) {
        let stuck: &mut usize = &mut self.accounts[holding.account.0].stuck;
        *stuck = *stuck + usize::from(is_stuck) - usize::from(std::mem::replace(&mut holding.is_stuck, is_stuck));
    }

    fn book(&mut self, holding: &mut Holding, bytes: u64, stalled_bytes: u64) {
        if holding.is_stuck && bytes == stalled_bytes {
            self.set_stuck(holding, false);
        }
        let account: &mut Account = &mut self.accounts[holding.account.0];
        let before: u64 = account.bytes;
        account.bytes = before - (holding.bytes - holding.stalled_bytes) + (bytes - stalled_bytes);
        account.stalled_bytes = account.stalled_bytes - holding.stalled_bytes + stalled_bytes;
        self.borrowed_bytes = self.borrowed_bytes - borrowed(before) + borrowed(account.bytes);
        self.stalled_bytes = self.stalled_bytes - holding.stalled_bytes + stalled_bytes;
        self.held_bytes = self.held_bytes - holding.bytes + bytes;
        (holding.bytes, holding.stalled_bytes) = (bytes, stalled_bytes);
    }
}

#[cfg(test)]
mod tests {
    use cairn_history::rng::Rng;

    use super::*;

    const MIB: u64 = 1 << 20;
    const COMMON: u64 = 24 * MIB;
    const STALLED: u64 = 32 * MIB;

    /// Takes memory for a write as a connection does: all of it if that fits, or else a piece. False if it has to wait.
    fn take(shares: &mut Shares, holding: &mut Holding, length: u64) -> bool {
        let account = holding.account();
        if !shares.admits(account) {
            return false;
        }
        let taken = if shares.fits(account, length) {
            length
        } else {
            length.min(MIB)
        };
        let total = holding.bytes() + taken;
        shares.set(holding, total);
        true
    }

    #[test]
    fn a_lone_volume_gets_two_thirds_and_busy_ones_get_equal_parts() {
        let mut shares = Shares::new(COMMON, STALLED);
        let mut first = shares.join((GroupId(1), None));
        while take(&mut shares, &mut first, MIB) {}
        assert_eq!(first.bytes(), FLOOR_BYTES + COMMON / 3 * 2);
        let mut second = shares.join((GroupId(2), None));
        for _ in 0..100 {
            for holding in [&mut first, &mut second] {
                let rest = holding.bytes().saturating_sub(MIB);
                shares.set(holding, rest);
                while take(&mut shares, holding, 4096) {}
            }
        }
        assert!(first.bytes().abs_diff(second.bytes()) < MIB, "{first:?} {second:?}");
    }

    #[test]
    fn whatever_others_hold_a_volume_is_admitted_and_memory_is_bounded() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let volumes = [2, 10, 200][usize::try_from(rng.below(3)).unwrap()];
            // The volumes below this number never release anything.
            let blocked = rng.below(volumes + 1);
            let mut shares = Shares::new(COMMON, STALLED);
            let mut connections: Vec<(u64, Holding)> = (0..volumes * 3)
                .map(|number| (number % volumes, shares.join((GroupId(number % volumes), None))))
                .collect();
            for _ in 0..3000 {
                let place = usize::try_from(rng.below(volumes * 3)).unwrap();
                let volume = connections[place].0;
                let of_volume = connections.iter().filter(|(own, _)| *own == volume);
                let waiting: u64 = of_volume.map(|(_, own)| own.bytes - own.stalled_bytes).sum();
                let holding = &mut connections[place].1;
                match rng.below(10) {
                    0 => _ = shares.set_aside(holding, rng.between(1, 4 * MIB)),
                    1..=3 if volume >= blocked => {
                        let rest = rng.below(holding.bytes());
                        shares.set(holding, rest);
                    }
                    _ => {
                        let is_admitted = take(&mut shares, holding, 512 << rng.below(17));
                        assert!(
                            is_admitted || waiting >= FLOOR_BYTES,
                            "seed {seed}: the floor is refused"
                        );
                    }
                }
                let held: u64 = connections.iter().map(|(_, own)| own.bytes()).sum();
                assert_eq!(held, shares.held_bytes(), "seed {seed}");
                assert!(shares.stalled_bytes <= STALLED + volumes * 4 * MIB, "seed {seed}");
                let bound = COMMON + shares.stalled_bytes + volumes * (FLOOR_BYTES + MIB);
                assert!(held <= bound, "seed {seed}: {held} bytes are held");
            }
            for (_, holding) in connections {
                shares.leave(holding);
            }
            let left = shares.held_bytes + shares.borrowed_bytes + shares.stalled_bytes + shares.holdings;
            assert_eq!(
                (left, shares.accounts.len(), shares.by_export.len()),
                (0, 0, 0),
                "seed {seed}"
            );
        }
    }

    #[test]
    fn one_stalled_connection_of_each_volume_fits_and_short_reads_pass_the_others() {
        let mut shares = Shares::new(0, 8 * MIB);
        let [mut other, mut first, mut second, mut reader] =
            [1, 2, 2, 2].map(|volume| shares.join((GroupId(volume), None)));
        for holding in [&mut other, &mut first, &mut second] {
            shares.set(holding, 32 * MIB);
        }
        assert!(!shares.admits_read(&reader, 4096), "no client is stalled");
        assert!(shares.set_aside(&mut other, 32 * MIB) && shares.set_aside(&mut first, 32 * MIB));
        assert!(!shares.admits_read(&reader, 4096), "all that is stalled fits");
        assert!(!shares.set_aside(&mut second, 32 * MIB));
        assert!(shares.admits_read(&reader, MIB) && !shares.admits_read(&reader, MIB + 1));
        for _ in 0..12 {
            shares.join((GroupId(2), None));
        }
        assert!(shares.admits_read(&reader, MIB / 2) && !shares.admits_read(&reader, MIB));
        shares.set(&mut reader, 4096);
        assert!(!shares.admits_read(&reader, 4096), "one at a time");
    }

    #[test]
    fn a_volume_waits_only_for_bytes_whose_release_would_admit_it() {
        let mut shares = Shares::new(0, 0);
        let mut holding = shares.join((GroupId(1), None));
        assert!(!shares.waits_for(holding.account(), MIB));
        shares.set(&mut holding, 3 * MIB);
        assert!(!shares.waits_for(holding.account(), 2 * MIB));
        assert!(shares.waits_for(holding.account(), 2 * MIB + 1));
    }

    #[test]
    fn a_stalled_client_leaves_the_floor_to_the_others_of_its_volume() {
        let mut shares = Shares::new(0, MIB);
        let (mut first, mut second) = (shares.join((GroupId(1), None)), shares.join((GroupId(1), None)));
        assert!(take(&mut shares, &mut first, MIB) && !take(&mut shares, &mut second, 1));
        assert!(shares.set_aside(&mut first, MIB) && take(&mut shares, &mut second, MIB));
        assert!(!shares.set_aside(&mut second, MIB), "the stalled part is full");
        shares.leave(first);
        assert!(shares.set_aside(&mut second, MIB));
    }
}
