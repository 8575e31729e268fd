//! The values of the control API's status fields that were released as strings. Only this module spells them.

macro_rules! string_enum {
    (#[$doc:meta] $type:ident { $(#[$value_doc:meta] $value:ident = $name:literal,)+ }) => {
        #[$doc]
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $type {
            $(#[$value_doc] $value,)+
        }

        impl $type {
            /// All values, in the order of their declaration.
            pub const ALL: &[Self] = &[$(Self::$value),+];

            /// The string in the control API.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$value => $name,)+
                }
            }

            /// `None` for a string that this release does not know.
            pub fn parse(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|value| value.name() == name)
            }
        }

        impl PartialEq<$type> for String {
            fn eq(&self, value: &$type) -> bool {
                self == value.name()
            }
        }
    };
}

string_enum! {
    /// `Volume.health`, the most urgent first.
    VolumeHealth {
        /// It serves no I/O.
        Unavailable = "unavailable",
        /// A replica is missing or behind.
        Degraded = "degraded",
        /// All replicas are up to date, but the volume or a snapshot has lost blocks.
        Corrupt = "corrupt",
        /// No quorum of its replicas has been created yet.
        Creating = "creating",
        /// Its replicas are being deleted.
        Deleting = "deleting",
        /// All replicas are up to date, and no block is lost.
        Healthy = "healthy",
    }
}

string_enum! {
    /// `ReplicaStatus.role`: a replica's role in its Raft group, or why it has none.
    MemberRole {
        /// The voter that leads.
        Leader = "leader",
        /// A voter that follows.
        Follower = "follower",
        /// A voter that campaigns.
        Candidate = "candidate",
        /// A member that is catching up, without a vote.
        Learner = "learner",
        /// It is not yet known as a member.
        Joining = "joining",
        /// It is no longer a member.
        Removed = "removed",
        /// It was created, and is missing from its disk.
        Damaged = "damaged",
    }
}

impl MemberRole {
    /// Whether the replica has a vote.
    pub const fn is_voter(self) -> bool {
        matches!(self, Self::Leader | Self::Follower | Self::Candidate)
    }

    /// Whether the replica no longer takes part in its group.
    pub const fn is_defunct(self) -> bool {
        matches!(self, Self::Removed | Self::Damaged)
    }
}

string_enum! {
    /// `FormerNode.fate`: how a node has left.
    Fate {
        /// It was declared lost by a timeout, and nobody has acknowledged that. It is used again if it returns.
        Lost = "lost",
        /// A user removed it. It is used again if it returns.
        Removed = "removed",
        /// It was retired, and stays out until somebody adds it.
        Retired = "retired",
    }
}
