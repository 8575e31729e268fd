//! Mutation testing: bugs that can be injected into the control plane, to verify that the simulator's checks catch them. They are
//! compiled only with the feature `mutations`.

/// Whether this mistake is seeded.
macro_rules! mutated {
    ($name:ident) => {{
        #[cfg(feature = "mutations")]
        let is_seeded = $crate::mutation::SEEDED.get() == Some($crate::mutation::Mutation::$name);
        #[cfg(not(feature = "mutations"))]
        let is_seeded = false;
        is_seeded
    }};
}
pub(crate) use mutated;

/// A mistake.
#[cfg(feature = "mutations")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutation {
    /// A move is called off while its voters change.
    CancelledWhileSwitching,
    /// Voters change before the catalogue has heard that they will.
    SwitchUnannounced,
    /// A newcomer that is called off before it was added leaves its number unused.
    NumberLeftUnused,
    /// A permit counts on nodes that have one.
    PermitsAddUp,
    /// A permit counts on replicas that are silent or behind.
    PermitCountsLaggards,
    /// A node retires with replicas on it.
    RetiredWithReplicas,
    /// A node that only the meta leader misses is lost.
    LostWithoutVote,
    /// Many silent nodes are lost like one.
    OutageIsLoss,
    /// A disk that returns stays given up.
    ReturnIgnored,
    /// The balance moves a replica although that only turns the difference around.
    BalanceOvershoots,
    /// A disk is taken out before it is empty.
    DiskRemovedEarly,
    /// A salvaged meta group goes on numbering volumes where its copy of the catalogue ends.
    NumbersGoOn,
    /// A volume that a salvaged meta group has never heard of is taken for a deleted one.
    UnknownTakenForDeleted,
    /// Catalogues are compared by their place in the log, whichever generation they are from.
    OldCatalogueTaken,
    /// Members of the lost meta group keep their replicas when they return.
    OldMembersKept,
    /// Replicas that return after a salvage do not correct the catalogue.
    ReturnedUnheard,
    /// A late purge hits a volume that was undeleted and deleted again.
    LatePurgeHits,
}

#[cfg(feature = "mutations")]
thread_local! {
    /// The mistake of whatever this thread decides: a simulated cluster runs in one.
    pub static SEEDED: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
}
