//! Features that every engine of a cluster must have before they are used.
//!
//! Each engine reports the version of the catalogue's rules that it applies. A client reads the versions in the cluster's status, so it
//! never has to find out with a call that fails.

/// The version of the catalogue's rules in this release.
pub const RULES: u32 = 14;

/// Something that engines have from one version of the rules on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// Nodes whose names have dots, or that have no disk.
    DottedNames,
    /// Changes of a volume's replica count, and deleting a volume while its snapshots stay.
    ReplicaCounts,
    /// Disks that are declared lost, and whose replicas are rebuilt on several others.
    LostDisks,
    /// Drains, zones, labels, the cancellation of a move, and log compaction.
    Drains,
    /// Volumes whose origin is a backup.
    Restores,
    /// Stored pools and replica counts, rebuilds of clones, and the cancellation of several moves.
    Placement,
    /// The salvage of volumes.
    Salvage,
    /// Shared attachments, iSCSI exports and persistent reservations.
    Sharing,
    /// The bin, recovery points and reverts.
    Undo,
    /// The fence of a standby volume.
    Copies,
    /// Tenants, quotas, usage, cold data, and keys in AWS KMS.
    Tenancy,
    /// The step `Joined` of a move.
    JoinedStep,
    /// Limited and paused rebuilds.
    RebuildLimits,
    /// Salvages that clones do not block: their snapshots can be lost, and their sources regrow.
    SalvageWithClones,
    /// Atomic updates of several settings, and steps of Cairn's own that no quota or label limit refuses.
    Spec,
    /// Requests for the devices of another node.
    DeviceForwarding,
    /// Kept snapshots of workers, a copy's rewrite of a volume, the epoch of a revert, and the provenance of a volume that has slept.
    History,
    /// The calls `LeaveCopy` and `ReportProblems`.
    WorkerCalls,
    /// The operator's records of revisions and reverts, temporary volumes, and the calls `AdmitReverts` and `UndeleteVolumes`.
    GroupUndo,
    /// Quotas that allow only some pools.
    AllowedPools,
    /// The call `FenceMount`.
    MountFences,
    /// iSCSI exports with an NAA identifier of type 6.
    Naa6,
    /// The stored address of an iSCSI portal follows its engine.
    PortalMoves,
    /// Writers may use free segments that earlier releases reserve.
    BurstPool,
    /// Volumes with two replicas and a witness.
    Witness,
    /// The engine that is asked passes `ReportProblems` on to all members of the meta group.
    SharedReports,
    /// A volume's own log records its deletion and the beginning of its history, and its leader checks connections against that.
    Standing,
    /// The call `AttachReader`.
    Readers,
    /// The call `RecordMount`.
    MountRecords,
    /// Replicas compare themselves, and those that differ are set aside.
    Comparison,
    /// A volume or snapshot records the request that created it, and a recovery point is kept in the same call as its clone.
    Requests,
    /// Usage is recorded under the labels that a volume had at the time.
    UsageByLabels,
    /// Leaders report the writes that wait for the space of the bin, a volume in it can lose single replicas, and optional moves are recorded as such.
    BinOnDemand,
    /// A standby is refused a strict spread that its cluster cannot provide.
    StandbySpread,
    /// A QoS limit that was asked for is recorded as such, and does not follow its tenant's default.
    ExplicitLimits,
}

impl Feature {
    /// Whether an engine with this version of the rules has it.
    pub const fn is_in(self, rules: u32) -> bool {
        rules >= self.since()
    }

    /// The first version of the rules that has it.
    pub const fn since(self) -> u32 {
        match self {
            Self::DottedNames => 1,
            Self::ReplicaCounts => 2,
            Self::LostDisks => 3,
            Self::Drains => 4,
            Self::Restores => 5,
            Self::Placement | Self::Salvage => 6,
            Self::Sharing => 7,
            Self::Undo | Self::Copies => 8,
            Self::Tenancy | Self::JoinedStep => 9,
            Self::RebuildLimits | Self::SalvageWithClones => 10,
            Self::Spec | Self::DeviceForwarding => 11,
            Self::History | Self::WorkerCalls | Self::GroupUndo | Self::AllowedPools => 12,
            Self::MountFences | Self::Naa6 | Self::PortalMoves | Self::BurstPool => 12,
            Self::Witness => 13,
            Self::SharedReports | Self::ExplicitLimits => 14,
            Self::Standing | Self::Readers | Self::Comparison | Self::BinOnDemand => 14,
            Self::Requests | Self::UsageByLabels | Self::MountRecords | Self::StandbySpread => 14,
        }
    }
}
