//! The RBAC table: the kind of each control API call, and the roles that may make it.

use cairn_tls::Role;

/// What a call does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Nature {
    /// The call only reads. Every role may make it, except that of a single volume's certificate.
    Reads,
    /// The call changes something. Administrators and the listed roles may make it.
    Changes(&'static [Role]),
    /// Only engines make the call, among themselves.
    Internal,
}

use Nature::{Changes, Internal, Reads};
use Role::{CsiController, CsiNode, Operator};

/// The streaming call that a worker keeps open for hours, several times for each volume. It buffers only one short
/// reply at a time.
pub const RESTORE: &str = "RestoreVolume";
/// The calls whose requests are streams of unbounded length.
pub const STREAMS: [&str; 3] = ["ForwardIscsi", "OpenNbd", RESTORE];

/// Every call of the control API, sorted by name.
pub const CALLS: [(&str, Nature); 104] = [
    ("AddDisk", Changes(&[Operator])),
    ("AdmitMount", Internal),
    ("AdmitReverts", Reads),
    ("AdvanceSwap", Internal),
    ("AttachReader", Changes(&[CsiNode])),
    ("AttachVolume", Changes(&[CsiController, CsiNode])),
    ("BinVolume", Changes(&[Operator])),
    ("CancelRevert", Changes(&[Operator])),
    ("CreateJoinToken", Changes(&[])),
    ("CreatePoint", Changes(&[CsiNode])),
    ("CreateSnapshot", Changes(&[CsiController])),
    ("CreateSnapshotsTogether", Changes(&[Operator, CsiController])),
    ("CreateVolume", Changes(&[CsiController])),
    ("DeleteSnapshot", Changes(&[Operator, CsiController])),
    ("DeleteVolume", Changes(&[CsiController])),
    ("DetachVolume", Changes(&[Operator, CsiController, CsiNode])),
    ("DiffSnapshots", Reads),
    ("DrainNode", Changes(&[Operator])),
    ("EmptyBin", Changes(&[])),
    ("ExplainVolume", Reads),
    ("ExportVolume", Changes(&[Operator])),
    ("FenceMount", Changes(&[Operator])),
    ("ForwardIscsi", Internal),
    ("FreezeVolume", Internal),
    ("GetActivity", Reads),
    ("GetCatalogue", Reads),
    ("GetCluster", Reads),
    ("GetHealth", Reads),
    ("GetKeyStatus", Reads),
    ("GetLostBlocks", Reads),
    ("GetNode", Reads),
    ("GetPortal", Internal),
    ("GetRemains", Internal),
    ("GetReplacement", Reads),
    ("GetRevert", Reads),
    ("GetSnapshot", Reads),
    ("GetTraffic", Internal),
    ("GetUsage", Reads),
    ("GetVolume", Reads),
    ("HoldVolume", Internal),
    ("InitCluster", Changes(&[Operator])),
    ("JoinCluster", Changes(&[Operator])),
    ("KeepPoint", Changes(&[Operator])),
    ("LeaveCopy", Changes(&[CsiController])),
    ("LimitVolume", Changes(&[Operator, CsiController])),
    ("ListBin", Reads),
    ("ListChanges", Reads),
    ("ListDevices", Reads),
    ("ListLocalReplicas", Internal),
    ("ListPoints", Reads),
    ("ListPools", Reads),
    ("ListSnapshots", Reads),
    ("ListTenants", Reads),
    ("ListVolumes", Reads),
    ("LocateNode", Changes(&[Operator])),
    ("MarkLost", Changes(&[CsiController])),
    ("MoveVolume", Changes(&[Operator, CsiController])),
    ("OfferDonor", Internal),
    ("OpenDisk", Internal),
    ("OpenNbd", Changes(&[CsiController])),
    ("Ping", Internal),
    ("PlanDeletion", Reads),
    ("PlanRevert", Reads),
    ("PlanSleep", Reads),
    ("ProtectVolume", Changes(&[Operator, CsiController])),
    ("RecordMount", Internal),
    ("RegisterNode", Internal),
    ("RemoveDisk", Changes(&[])),
    ("RemoveNode", Changes(&[Operator])),
    ("RepairVolume", Changes(&[CsiController])),
    ("ReplaceDisk", Changes(&[Operator])),
    ("ReportBackups", Changes(&[CsiController])),
    ("ReportDifference", Internal),
    ("ReportProblems", Changes(&[Operator, CsiController])),
    ("ReportReplica", Internal),
    ("ReportSilence", Internal),
    ("ReportSnapshot", Internal),
    ("ReportWhole", Internal),
    ("RequestBinSpace", Internal),
    ("ResizeVolume", Changes(&[CsiController])),
    (RESTORE, Changes(&[CsiController])),
    ("ReturnNode", Changes(&[Operator])),
    ("RevertVolume", Changes(&[Operator])),
    ("RewrapVolume", Changes(&[])),
    ("SalvageCluster", Changes(&[])),
    ("SalvageReplica", Internal),
    ("SalvageVolume", Changes(&[])),
    ("ScrubDisk", Changes(&[])),
    ("SetQuota", Changes(&[Operator])),
    ("SetRebuilds", Changes(&[])),
    ("SetReplicas", Changes(&[Operator, CsiController])),
    ("SetTerms", Changes(&[Operator, CsiController])),
    ("ShareVolume", Changes(&[CsiController, CsiNode])),
    ("ShedReplica", Internal),
    ("SleepVolume", Changes(&[CsiController])),
    ("TakeOver", Internal),
    ("Undelete", Changes(&[])),
    ("UndeleteVolumes", Changes(&[Operator])),
    ("UpdateVolume", Changes(&[Operator, CsiController])),
    ("VerifyVolume", Changes(&[])),
    ("WakeVolume", Changes(&[Operator, CsiController])),
    ("WatchCatalogue", Internal),
    ("WatchVolumes", Reads),
    ("WhatIf", Reads),
];

/// The kind of a call. An unknown call is for administrators only.
pub fn nature(call: &str) -> Nature {
    let known = CALLS.iter().find(|(name, _)| *name == call);
    known.map_or(Changes(&[]), |(_, nature)| *nature)
}

impl Nature {
    /// Whether a caller with this role may make such a call.
    pub fn is_for(self, role: Role) -> bool {
        match (role, self) {
            (Role::Engine, _) => true,
            (Role::Volume, _) => false,
            (_, Reads) => true,
            (Role::Administrator, Changes(_)) => true,
            (_, Changes(roles)) => roles.contains(&role),
            (_, Internal) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The definition of the control API.
    const PROTOCOL: &str = include_str!("../../api/proto/control.proto");

    #[test]
    fn every_call_is_known_for_what_it_is() {
        let calls = PROTOCOL.lines().filter_map(|line| line.trim().strip_prefix("rpc "));
        let mut calls: Vec<&str> = calls.filter_map(|line| line.split('(').next()).collect();
        calls.sort_unstable();
        let known: Vec<&str> = CALLS.iter().map(|(name, _)| *name).collect();
        assert_eq!(known, calls);
    }

    /// The page that has the table, and what stands before and behind it.
    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operations/access-control.md");
    const BEFORE: &str = "storage-engine/client. -->\n";
    const BEHIND: &str = "<!-- Until here. -->";

    #[test]
    fn the_page_about_access_control_has_the_table_of_calls() {
        let columns = [Role::Administrator, Operator, CsiController, CsiNode];
        let words = columns.map(Role::word).join(" | ");
        let mut table = format!("| call | {words} |\n|{}\n", "---|".repeat(columns.len() + 1));
        for (name, nature) in CALLS {
            if matches!(nature, Changes(_)) {
                let cells = columns.map(|role| if nature.is_for(role) { "yes" } else { "" });
                table.push_str(&format!("| {name} | {} |\n", cells.join(" | ")));
            }
        }
        let page = std::fs::read_to_string(PAGE).unwrap();
        let (before, rest) = page.split_once(BEFORE).unwrap();
        let (found, behind) = rest.split_once(BEHIND).unwrap();
        if found != table {
            std::fs::write(PAGE, format!("{before}{BEFORE}{table}{BEHIND}{behind}")).unwrap();
            panic!("docs/operations/access-control.md had another table: it is written now, to be committed");
        }
    }

    #[test]
    fn nobody_but_engines_speaks_as_one_and_viewers_only_look() {
        for (name, nature) in CALLS {
            assert!(nature.is_for(Role::Engine), "{name}");
            assert!(!nature.is_for(Role::Volume), "{name}");
            assert_eq!(nature.is_for(Role::Viewer), nature == Reads, "{name}");
            assert_eq!(nature.is_for(Role::Administrator), nature != Internal, "{name}");
        }
        assert!(!nature("DeleteVolume").is_for(CsiNode));
        assert!(!nature("SomethingNew").is_for(CsiController));
    }
}
