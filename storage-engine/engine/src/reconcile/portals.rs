//! On the meta leader: stores the present addresses of iSCSI portals, which are then listed also while their engines are down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_catalogue::{Catalogue, Command, SharingChange, VolumeKey};

use crate::peers::portal;
use crate::state::Engine;

const PAUSE: Duration = Duration::from_secs(5);

pub(super) async fn run(engine: &Engine) {
    while !engine.signals.is_draining() {
        tokio::time::sleep(PAUSE).await;
        if engine.meta.is_leader() {
            pass(engine).await;
        }
    }
}

async fn pass(engine: &Engine) {
    let view: Arc<Catalogue> = engine.meta.view();
    let portals = || {
        let volumes = view.volumes.with(VolumeKey::Exported);
        volumes.flat_map(|volume| {
            let own = volume.sharing.iscsi.iter().flat_map(|export| &export.portals);
            own.map(|portal| (volume.group, portal))
        })
    };
    let nodes: BTreeSet<&str> = portals().map(|(_, portal)| portal.node.as_str()).collect();
    if nodes.is_empty() {
        return;
    }
    let addresses: BTreeMap<String, String> = portal::addresses(engine, &view, nodes).await;
    let mut moves: Vec<Command> = Vec::new();
    for (group, portal) in portals() {
        if let Some(address) = addresses
            .get(&portal.node)
            .filter(|own| !own.is_empty() && **own != portal.address)
        {
            let (node, address): (String, String) = (portal.node.clone(), address.clone());
            moves.push(Command::Share(group, SharingChange::MovePortal { node, address }));
        }
    }
    for command in moves {
        // The next pass tries again.
        let _ = engine.meta.execute(&command).await;
    }
}
