//! Mutation testing: bugs that can be injected into the control plane, to verify that the simulator's checks catch them. They are
//! compiled only with the feature `mutations`.

/// Whether this bug is injected.
macro_rules! mutated {
    ($name:ident) => {{
        #[cfg(feature = "mutations")]
        let is_seeded = $crate::mutation::SEEDED.with_borrow(|all| all.contains(&$crate::mutation::Mutation::$name));
        #[cfg(not(feature = "mutations"))]
        let is_seeded = false;
        is_seeded
    }};
}
pub(crate) use mutated;

/// A bug that can be injected.
#[cfg(feature = "mutations")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum Mutation {
    /// A move is cancelled while its voters change.
    CancelledWhileSwitching,
    /// Voters change before the catalogue has heard that they will.
    SwitchUnannounced,
    /// A newcomer that is cancelled before it was added leaves its replica id unused.
    NumberLeftUnused,
    /// A drain approval counts on nodes that already have one.
    PermitsAddUp,
    /// A drain approval counts on replicas that are unreachable or lagging.
    PermitCountsLaggards,
    /// A node retires with replicas on it.
    RetiredWithReplicas,
    /// A node that only the meta leader cannot reach is declared lost.
    LostWithoutVote,
    /// Many unreachable nodes are declared lost as quickly as a single one.
    OutageIsLoss,
    /// A lost disk that returns is not reinstated.
    ReturnIgnored,
    /// Rebalancing moves a replica although that only reverses the imbalance.
    BalanceOvershoots,
    /// A disk is removed before it is empty.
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
    /// The bugs that are injected on this thread. A simulated cluster runs on a single thread.
    pub static SEEDED: std::cell::RefCell<Vec<Mutation>> = const { std::cell::RefCell::new(Vec::new()) };
}
