//! Deliberate bugs for mutation testing, which the simulation must catch. They are off outside tests.

/// A deliberate bug that a test can switch on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mutation {
    SessionNotAwaited,
    CondemnedReused,
    NothingPardoned,
    NoTombstone,
    LockNotExtended,
    CommitBeforeUploads,
    NoSample,
    LossForgotten,
    LossResumed,
    LostBaseTakenForZeros,
    LossNotMarked,
    LostVersionIgnored,
    SalvageIgnored,
    HoldIgnored,
    ReceiptIgnored,
    StraysDeleted,
    OldEpochFollowed,
    CommonRoundDeleted,
    PromotedMidRound,
    LastRoundUnfenced,
    DivergenceDropped,
    DismissedLast,
    LeaseNotAwaited,
    LeaseCountedLate,
    FencedLeaseEnded,
}

#[cfg(test)]
thread_local! {
    pub(crate) static SEEDED: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
}

impl Mutation {
    #[cfg(test)]
    pub(crate) fn is_on(self) -> bool {
        SEEDED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(crate) const fn is_on(self) -> bool {
        false
    }
}
