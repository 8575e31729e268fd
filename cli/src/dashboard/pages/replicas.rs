//! The state of replicas, and the progress of those that are being rebuilt or moved.

use cairn_api::units::ByteSize;
use maud::{Markup, html};

use super::Scene;
use super::parts::{NOTHING, WITNESS, badge, bar, latency, link, number, or_nothing, volume_link};
use crate::views::{ReplicaState, ReplicaView, VolumeView};

/// The most rebuilds that the overview page lists.
const REBUILDS_MAX: usize = 10;

fn state(volume: &VolumeView, replica: &ReplicaView) -> Markup {
    let state: ReplicaState = replica.state(volume);
    let name: String = state.to_string();
    match state {
        ReplicaState::Online => badge("good", &name),
        ReplicaState::Creating | ReplicaState::Removed | ReplicaState::CatchingUp => badge("notice", &name),
        ReplicaState::Offline | ReplicaState::Corrupt => badge("critical", &name),
        ReplicaState::OutOfSpace { lacking_bytes } => {
            html! { (badge("critical", &name)) small { "needs " (ByteSize(lacking_bytes)) " more" } }
        }
        ReplicaState::Rebuilding {
            percent,
            received_bytes,
        } => html! {
            (name)
            (bar(&[("first", percent)], 100))
            small { (ByteSize(received_bytes)) " received" }
        },
    }
}

fn node_link(replica: &ReplicaView) -> Markup {
    html! { a href=(link("nodes", &[("name", &replica.node)])) { (replica.node) } }
}

/// All replicas of one volume.
pub(super) fn table(scene: &Scene<'_>, volume: &VolumeView) -> Markup {
    html! {
        table {
            thead { tr {
                th scope="col" { "Node" } th scope="col" { "Role" } th scope="col" { "State" }
                th .number .wide scope="col" { "Disk latency" }
            } }
            tbody {
                @for replica in volume.replicas.iter().chain(&volume.joining) {
                    tr {
                        th scope="row" { (node_link(replica)) }
                        td { (replica.raft_role().unwrap_or(NOTHING)) }
                        td .gauge { (state(volume, replica)) }
                        td .number .wide { (or_nothing(scene.disk_latency(&replica.disk_id).map(latency))) }
                    }
                }
            }
        }
        @if volume.replicas.iter().any(|replica| replica.witness) { p .note { (WITNESS) } }
    }
}

/// A card with the replicas that receive data, or nothing if there are none.
pub(super) fn rebuilds(volumes: &[VolumeView]) -> Markup {
    let mut all: Vec<(&VolumeView, &ReplicaView)> = Vec::new();
    for volume in volumes {
        let behind = volume.replicas.iter().filter(|replica| replica.catch_up.is_some());
        all.extend(behind.chain(&volume.joining).map(|replica| (volume, replica)));
    }
    html! {
        @if !all.is_empty() {
            section .card {
                h2 { "Replica rebuilds " span .quiet { (number(all.len())) } }
                table {
                    thead { tr { th scope="col" { "Volume" } th scope="col" { "To node" } th scope="col" { "Progress" } } }
                    tbody {
                        @for (volume, replica) in all.iter().take(REBUILDS_MAX) {
                            tr { th scope="row" { (volume_link(volume)) } td { (node_link(replica)) } td .gauge { (state(volume, replica)) } }
                        }
                    }
                }
                @if all.len() > REBUILDS_MAX { p .quiet { "and " (number(all.len() - REBUILDS_MAX)) " more" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{CatchUp, Replica, ReplicaStatus, Volume};

    use super::*;
    use crate::views::NodeNames;

    #[test]
    fn only_replicas_that_receive_data_are_listed_with_their_progress() {
        let replica = |node: &str, staged: Option<u64>, lacking_bytes: u64| Replica {
            node_id: node.to_owned(),
            status: Some(ReplicaStatus {
                role: "follower".to_owned(),
                catch_up: staged.map(|staged_blocks| CatchUp {
                    bytes: 1 << 30,
                    estimated_blocks: 200,
                    staged_blocks,
                }),
                lacking_bytes,
                ..Default::default()
            }),
            ..Default::default()
        };
        let shown = |replicas: Vec<Replica>, joining: Vec<Replica>| -> String {
            let volume = Volume {
                replicas,
                joining,
                ..Default::default()
            };
            rebuilds(&[VolumeView::new(&volume, &NodeNames::new())]).into_string()
        };
        assert_eq!(shown(vec![replica("current", None, 0)], Vec::new()), "");
        let card: String = shown(
            vec![replica("current", None, 0), replica("behind", Some(50), 0)],
            vec![replica("new", None, 0), replica("full", Some(100), 4096)],
        );
        for part in [
            "rebuilding, 25 %",
            r#"width="25.0%""#,
            "1 GiB received",
            "catching up",
            "needs 4 KiB more",
        ] {
            assert!(card.contains(part), "{part}: {card}");
        }
        assert!(!card.contains("current") && !card.contains("50 %"), "{card}");
    }
}
