//! The steps of a sequence. Each can be tried in every state, so any step can be left out of a sequence.

use std::fmt;

/// The name of a volume or a snapshot.
pub(crate) type Name = &'static str;

/// Few names, so that they are reused.
pub(crate) const VOLUMES: [Name; 3] = ["u", "v", "w"];
pub(crate) const SNAPSHOTS: [Name; 3] = ["s0", "s1", "s2"];

/// A cluster. Both have the backup target `vault`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Site {
    /// Four engines, or three in a sequence with [absences](Absence).
    East,
    /// One engine.
    West,
}

impl Site {
    pub(crate) const ALL: [Self; 2] = [Self::East, Self::West];

    pub(crate) const fn other(self) -> Self {
        Self::ALL[1 - self as usize]
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["east", "west"][*self as usize])
    }
}

macro_rules! operations {
    ($($name:ident $weight:literal $template:literal)*) => {
        /// What a step does.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Operation { $($name),* }

        impl Operation {
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];

            /// How often it is drawn, relative to the others.
            pub(crate) const fn weight(self) -> u64 {
                match self { $(Self::$name => $weight),* }
            }

            /// The arguments of `cairn`, or none if it is no command. `A|B` is chosen by [`Step::side`].
            pub(crate) const fn template(self) -> &'static str {
                match self { $(Self::$name => $template),* }
            }
        }
    };
}

operations! {
    Create           2 "volume create {volume} --size 256KiB --replicas 1 |--keep-existing"
    CreateReplicated 2 "volume create {volume} --size 256KiB --replicas 3|2"
    CreateEncrypted  2 "volume create {volume} --size 256KiB --replicas 1 --encrypted |--keep-existing"
    Clone            2 "volume clone {volume} {other} --wait |--keep-existing"
    CloneSnapshot    2 "volume clone {volume}@{snapshot} {other} |--keep-existing"
    Write           10 ""
    Trim             2 ""
    Resize           2 "volume resize {volume} --size 512KiB"
    Replicas         2 "volume replicas {volume} --count 3|1|2"
    Move             1 "volume move {volume} --from {node}"
    Salvage          1 "volume salvage {volume} --yes"
    Repair           1 "volume repair {volume} --from vault/{volume}@{backup}"
    Rewrap           1 "volume rewrap {volume}"
    SetTenant        2 "volume set {volume} --tenant=shop|--tenant="
    SetLabel         1 "volume set {volume} --label team=red|team="
    SetBoth          1 "volume set {volume} --tenant=shop|--tenant= --label team=red|team="
    SetLocality      1 "volume set {volume} --locality follow|preferred"
    FillLabels       1 ""
    Limit            1 "volume limit {volume} --iops 5000|none"
    ProtectBin       2 "volume protect {volume} --bin 7d|0"
    ProtectPoints    2 "volume protect {volume} --points on|off"
    Attach           1 "volume attach {volume} --client client"
    Detach           2 "volume detach {volume} --force"
    Export           1 "volume export {volume} --iscsi --ignore-sector-size"
    Unexport         2 "volume unexport {volume}"
    Snapshot         3 "snapshot create {volume} --name {snapshot} |--keep-existing"
    DeleteSnapshot   3 "snapshot delete {volume}@{snapshot}"
    UndeleteSnapshot 3 "snapshot undelete {volume}@{snapshot}"
    Revert           4 "volume revert {volume} --to {snapshot} --undo-snapshot {undo}"
    Preview          1 "volume revert {volume} --to {snapshot} --preview {other} |--keep-existing"
    CancelRevert     1 "volume revert {volume} --cancel"
    Delete           2 "volume delete {volume}"
    DeleteForce      2 "volume delete {volume} --force --snapshots"
    DeleteNow        1 "volume delete {volume} --force --snapshots --now"
    DeleteKeep       2 "volume delete {volume} --force --keep-snapshots"
    Undelete         4 "volume undelete {volume}"
    UndeleteAs       2 "volume undelete {volume} --as {other}"
    EmptyBin         1 "bin empty --yes"
    Sleep            3 "volume sleep {volume} --to vault"
    Wake             3 "volume wake {volume}"
    Serve            1 "backup serve --keep-woken 0"
    RemoveTarget     1 "backup target remove vault"
    BackUp           3 "backup create {volume} --to vault --name {backup}"
    Verify           1 "backup verify vault/{volume}@{backup} --restore"
    Restore          3 "backup restore vault/{volume}@{backup} {other} --replicas 1"
    RestoreNoWait    2 "backup restore vault/{volume}@{backup} {other} --replicas 1 --no-wait"
    DeleteBackup     1 "backup delete vault/{volume}@{backup} --force|--yes"
    Collect          1 "backup collect vault --keep-woken 0"
    CopyCreate       3 "copy create vault/shop {members} --fence-after 1h|0 |--keep-existing"
    CopySet          1 "copy set vault/shop {members}|--remove={volume}"
    Round            8 "copy run vault/shop --once --replicas 1"
    StalledRound     2 "copy run vault/shop --once --replicas 1"
    Demote           4 "copy demote vault/shop"
    Promote          4 "copy promote vault/shop --replicas 1"
    ForcePromote     2 "copy promote vault/shop --replicas 1 --force --yes"
    CopyDelete       1 "copy delete vault/shop"
    Release          1 "copy release {copied} --yes"
    SetQuota         1 "tenant set shop --volumes 0 --snapshots 0"
    DeleteQuota      1 "tenant delete shop"
    Drain            1 "node drain {node} --for=1h|--retire"
    Scrub            1 "disk scrub {disk} --wait"
    Restart          1 ""
    DiskExport       1 "disk export {device} {volume} {file} --force --master-keys {keys}"
}

impl Operation {
    /// Whether it acts on the copy as a whole.
    pub(crate) const fn is_of_copy(self) -> bool {
        matches!(
            self,
            Self::Round | Self::StalledRound | Self::Demote | Self::Promote | Self::ForcePromote | Self::CopyDelete
        )
    }

    /// Whether it is a single command while all engines run, which the manual lets a user repeat after an interruption.
    pub(crate) const fn is_repeatable(self) -> bool {
        !self.template().is_empty()
            && !matches!(
                self,
                Self::Salvage
                    | Self::DiskExport
                    | Self::Serve
                    | Self::StalledRound
                    | Self::RemoveTarget
                    | Self::Drain
                    | Self::Scrub
            )
    }
}

/// How a step begins or ends the time in which an engine of the east misses all changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// The engine with this index stops, and nothing else happens.
    Begins(usize),
    /// The other engines are killed. The absent one starts before them, and its clients connect at once: for the step's write, or else
    /// to read all that there is or was.
    Ends,
}

/// One operation with its arguments. It ignores those that it does not need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) site: Site,
    pub(crate) operation: Operation,
    pub(crate) volume: Name,
    /// The new volume, or a second member of the copy.
    pub(crate) other: Name,
    /// Chooses the snapshot, the backup, a setting's value, or the place and content of a write.
    pub(crate) number: u32,
    /// The command and all engines of the site are killed so long after its start. Then it is repeated.
    pub(crate) kill_after_ms: Option<u64>,
    pub(crate) absence: Option<Absence>,
}

impl Step {
    pub(crate) const fn new(site: Site, operation: Operation, volume: Name, number: u32) -> Self {
        Self {
            site,
            operation,
            volume,
            other: volume,
            number,
            kill_after_ms: None,
            absence: None,
        }
    }

    pub(crate) const fn to(self, other: Name) -> Self {
        Self { other, ..self }
    }

    pub(crate) const fn with(self, absence: Absence) -> Self {
        Self {
            absence: Some(absence),
            ..self
        }
    }

    /// Which of two values it takes.
    pub(crate) const fn side(&self) -> usize {
        self.number as usize
            % if matches!(self.operation, Operation::Replicas) {
                3
            } else {
                2
            }
    }

    /// Whether it asks for an existing volume or snapshot, if there is one.
    pub(crate) fn keeps_existing(&self) -> bool {
        self.words().ends_with("--keep-existing")
    }

    pub(crate) const fn snapshot(&self) -> Name {
        SNAPSHOTS[self.number as usize % SNAPSHOTS.len()]
    }

    /// The snapshot that a revert takes.
    pub(crate) const fn undo(&self) -> Name {
        SNAPSHOTS[(self.number as usize + 1) % SNAPSHOTS.len()]
    }

    /// The volumes that it puts into a copy.
    pub(crate) fn members(&self) -> Vec<Name> {
        let mut members: Vec<Name> = vec![self.volume, self.other];
        members.dedup();
        members
    }

    /// The template with all that the step itself says. Other placeholders stay.
    pub(crate) fn words(&self) -> String {
        let words = self.operation.template().split(' ');
        let chosen: Vec<&str> = words
            .map(|word| word.split('|').nth(self.side()).unwrap_or(word))
            .collect();
        chosen
            .join(" ")
            .trim_end()
            .replace("{volume}", self.volume)
            .replace("{other}", self.other)
            .replace("{snapshot}", self.snapshot())
            .replace("{undo}", self.undo())
            .replace("{backup}", &format!("b{}", self.number))
            .replace("{members}", &self.members().join(" "))
    }
}
