//! Features that every engine of a cluster must have before they are used.
//!
//! Each engine reports the version of the catalogue's rules that it applies. A client reads the versions in the cluster's status, so it
//! never has to find out with a call that fails.

/// The version of the catalogue's rules in this release.
pub const RULES: u32 = 14;
/// The version of the rules in the previous release, 0.1.0. An engine with a lower one is refused, so only later features need a gate.
pub const OLDEST_RULES: u32 = 13;

/// The end of the message that refuses an engine below [`OLDEST_RULES`].
pub const TOO_OLD: &str = "is older than release 0.1.0: upgrade it to 0.1.0 first";

/// Refuses an engine that is older than the previous release.
pub fn require_supported(name: &str, rules: u32) -> Result<(), String> {
    if rules >= OLDEST_RULES {
        return Ok(());
    }
    Err(format!("engine '{name}' {TOO_OLD}"))
}

/// Whether a call was refused because an engine lacks it or its feature. Every release answers so for those of the next.
#[cfg(feature = "grpc")]
pub const fn is_unsupported(code: tonic::Code) -> bool {
    matches!(code, tonic::Code::Unimplemented)
}

/// A capability that engines have from one version of the catalogue's rules on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// The engine that is asked passes `ReportProblems` on to all members of the meta group.
    SharedReports,
    /// A volume's own log records its deletion and the beginning of its history, and its leader checks connections against that.
    Standing,
    /// The call `AttachReader`.
    Readers,
    /// The call `RecordMount`.
    MountRecords,
    /// A volume's replicas are compared, and those that differ are set aside.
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
            Self::SharedReports | Self::ExplicitLimits => 14,
            Self::Standing | Self::Readers | Self::Comparison | Self::BinOnDemand => 14,
            Self::Requests | Self::UsageByLabels | Self::MountRecords | Self::StandbySpread => 14,
        }
    }
}
