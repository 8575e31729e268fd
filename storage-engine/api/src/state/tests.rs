//! Checks the rules of the table, and keeps the manual's copy of it current.

use std::fmt::Write as _;

use tonic::Code;

use super::table::ROWS;
use super::*;

#[test]
fn the_strictest_part_decides_and_names_its_exit() {
    let standby = State {
        role: Role::Standby,
        access: Access::Fenced,
        ..State::default()
    };
    let applying = State {
        content: Content::ApplyingRound,
        ..standby
    };
    let refusal = |state: State, operation: Operation| Status::from(state.admit(operation, "db").unwrap_err());
    assert_eq!(standby.admit(Operation::Clone, "db"), Ok(Verdict::Yes));
    assert_eq!(refusal(applying, Operation::Clone).code(), Code::Unavailable);
    assert_eq!(applying.admit(Operation::Round, "db"), Ok(Verdict::Yes));
    assert!(
        refusal(standby, Operation::Revert)
            .message()
            .ends_with("`cairn copy release db`")
    );
    let deletion: Status = refusal(standby, Operation::Delete);
    assert_eq!(Reason::of(&deletion), Some(Reason::NeedsForce));
}

#[test]
fn a_volume_with_a_lost_key_can_be_deleted_but_not_read() {
    let state: State = State::from(&crate::control::Volume {
        encryption: Some(crate::control::VolumeEncryption {
            key_name: crate::reserved::LOST_KEY.to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    });
    for operation in [Operation::Attach, Operation::Clone, Operation::Snapshot] {
        assert_eq!(state.admit(operation, "db").unwrap_err().verdict, Verdict::No);
    }
    assert_eq!(state.admit(Operation::Delete, "db"), Ok(Verdict::Yes));
}

#[test]
fn every_state_that_restricts_anything_has_an_exit() {
    for row in ROWS {
        let allows_all: bool = row.verdicts.iter().all(|verdict| *verdict == Verdict::Yes);
        assert_eq!(allows_all, row.exit.is_empty(), "{}", row.what);
    }
}

/// The states that restrict any of these operations.
fn table_of(operations: &[Operation]) -> String {
    let names: Vec<String> = operations.iter().map(|operation| format!("{operation:?}")).collect();
    let mut table = format!(
        "| the volume is | {} |\n|{}\n",
        names.join(" | "),
        "---|".repeat(names.len() + 1)
    );
    for row in ROWS {
        let verdicts = operations.iter().map(|operation| row.verdicts[*operation as usize]);
        if verdicts.clone().any(|verdict| verdict != Verdict::Yes) {
            let cells: Vec<String> = verdicts.map(|verdict| format!("{verdict:?}").to_lowercase()).collect();
            writeln!(table, "| {} | {} |", row.what, cells.join(" | ")).unwrap();
        }
    }
    table
}

#[test]
fn the_manual_has_the_table() {
    let (everyday, recovery): (&[Operation], &[Operation]) = Operation::ALL.split_at(Operation::DiskExport as usize);
    let mut exits: String = "| the volume is | to end that |\n|---|---|\n".to_owned();
    for row in ROWS.iter().filter(|row| !row.exit.is_empty()) {
        writeln!(exits, "| {} | {} |", row.what, row.exit).unwrap();
    }
    let tables: [String; 3] = [table_of(everyday), table_of(recovery), exits];
    crate::reference_pages::require_table("volume-states.md", &tables.join("\n"));
}
