//! The backups page: each volume's last backup, those that need attention first, and the restores in progress.
//!
//! It shows what backup workers have recorded in the volumes' labels. The dashboard has no credentials for a repository, and needs none.

use cairn_api::notes::LastBackup;
use cairn_backup::now_unix_s;
use cairn_client::reports::has_failed_backup;
use maud::{Markup, html};

use super::parts::{NOTHING, badge, bar, figure, number, volume_link};
use super::{Page, Scene};
use crate::views::{VolumeView, size, span};

const LENGTH: usize = 50;
/// The default threshold of the alert `CairnBackupOverdue`.
const RECENT_S: u64 = 2 * 86_400;

/// A volume's backup state. The page lists volumes in the order of these variants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum State {
    Failed,
    Old,
    Unrecorded,
    Recent,
}

impl State {
    fn of(volume: &VolumeView, now_s: u64) -> Self {
        match last(volume) {
            _ if has_failed_backup(&volume.labels, now_unix_s()) => Self::Failed,
            None => Self::Unrecorded,
            Some(last) if now_s.saturating_sub(last.created_unix_s) > RECENT_S => Self::Old,
            Some(_) => Self::Recent,
        }
    }

    const fn label(self) -> &'static str {
        match self {
            Self::Failed => "Failed",
            Self::Old => "Older than 2 days",
            Self::Unrecorded => "None recorded",
            Self::Recent => "Backed up",
        }
    }

    const fn tone(self) -> &'static str {
        match self {
            Self::Failed => "critical",
            Self::Old => "warning",
            Self::Unrecorded => "notice",
            Self::Recent => "good",
        }
    }
}

fn last(volume: &VolumeView) -> Option<LastBackup> {
    LastBackup::of(volume.volume_id, &volume.labels)
}

/// How long ago the snapshot of a volume's last backup was taken.
pub(super) fn age(volume: &VolumeView) -> Option<String> {
    last(volume).map(|last| format!("{} ago", span(now_unix_s().saturating_sub(last.created_unix_s))))
}

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let (volumes, now_s): (&[VolumeView], u64) = (&scene.state.cluster.volumes, now_unix_s());
    let mut rows: Vec<(State, &VolumeView)> = volumes
        .iter()
        .map(|volume| (State::of(volume, now_s), volume))
        .collect();
    rows.sort_by_key(|(state, volume)| (*state, volume.title()));
    let (shown, more): (&[(State, &VolumeView)], Markup) = scene.page_of(&rows, LENGTH, "backups", &[]);
    let body: Markup = html! {
        h1 { "Backups" }
        p .lead { "The last backup of each volume, as recorded when it finished." }
        dl .figures .card {
            @for state in [State::Recent, State::Old, State::Failed, State::Unrecorded] {
                (figure(state.label(), &number(rows.iter().filter(|row| row.0 == state).count()), &html! {}))
            }
        }
        (restores(volumes))
        div .card {
            @if rows.is_empty() { p .quiet { "There are no volumes yet." } } @else {
                table {
                    thead { tr {
                        th scope="col" { "Volume" } th scope="col" { "State" } th scope="col" { "Last backup" }
                        th .wide scope="col" { "Name" } th .number .wide scope="col" { "Volume's data" }
                    } }
                    tbody {
                        @for (state, volume) in shown {
                            tr data-key=(volume.volume_id) {
                                th scope="row" { (volume_link(volume)) }
                                td { (badge(state.tone(), &state.label().to_lowercase())) }
                                td { (age(volume).as_deref().unwrap_or(NOTHING)) }
                                td .wide { (last(volume).map_or_else(|| NOTHING.to_owned(), |last| last.name)) }
                                td .number .wide { (size(volume.allocated_bytes)) }
                            }
                        }
                    }
                }
            }
        }
        (more)
        p { "This page does not read the repositories. To list all backups there, and when each was verified:" }
        (scene.command("cairn backup list"))
    };
    Page::new("Backups", "Backups", body)
}

/// A card with the volumes that still fetch data from a backup, or nothing if there are none.
fn restores(volumes: &[VolumeView]) -> Markup {
    let row = |volume: &VolumeView| -> Option<Markup> {
        let origin = volume
            .origin
            .as_ref()
            .filter(|origin| origin.backup && !origin.whole && !origin.is_asleep)?;
        Some(html! {
            tr {
                th scope="row" { (volume_link(volume)) small { "from " (origin.name) } }
                td .gauge {
                    (size(origin.filled_bytes)) " of " (size(Some(origin.size_bytes)))
                    (bar(&[("first", origin.filled_bytes.unwrap_or(0))], origin.size_bytes))
                }
            }
        })
    };
    let rows: Vec<Markup> = volumes.iter().filter_map(row).collect();
    html! {
        @if !rows.is_empty() {
            section .card {
                h2 { "Restores in progress " span .quiet { (number(rows.len())) } }
                table {
                    thead { tr { th scope="col" { "Volume" } th scope="col" { "Restored" } } }
                    tbody { @for row in rows.iter().take(LENGTH) { (row) } }
                }
                @if rows.len() > LENGTH { p .quiet { "and " (number(rows.len() - LENGTH)) " more" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::control::Volume;

    use super::*;
    use crate::views::NodeNames;

    #[test]
    fn a_backup_is_old_after_two_days() {
        let mut volume: VolumeView = VolumeView::new(&Volume::default(), &NodeNames::new());
        volume
            .labels
            .insert("cairn.storage/last-backup".to_owned(), "0 1 1000 s monday".to_owned());
        assert_eq!(
            [0, 173_800, 173_801].map(|now_s| State::of(&volume, now_s)),
            [State::Recent, State::Recent, State::Old]
        );
    }
}
