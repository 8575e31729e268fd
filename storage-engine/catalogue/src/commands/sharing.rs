//! Shared attachments, iSCSI exports, and the fences of shared filesystems.

use cairn_api::client::ClientId;
use cairn_api::ids::GroupId;
use cairn_api::iscsi::{Export, NAME_BYTES_MAX};

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, invalid};
use crate::commands::settings::living;
use crate::records::VolumeRecord;
use crate::sharing::{Sharer, Sharing, SharingChange};
use crate::wire::{FenceStage, MountFence};

const INITIATORS_MAX: usize = 64;
/// Beyond this many mount fences, a volume forgets those of nodes that have left the cluster, oldest first.
const FENCES_MAX: usize = 64;
/// The most readers or mounts of a volume, because every change of its record carries all of them.
const READERS_MAX: usize = 4096;

/// Decides on [`crate::Command::Share`].
pub(crate) fn change(catalogue: &Catalogue, group: GroupId, change: &SharingChange) -> Decision {
    let known: &VolumeRecord = living(catalogue, group)?;
    let (name, mut sharing): (&str, Sharing) = (&known.name, known.sharing.clone());
    // Replica ids jump when the cluster is salvaged, past every term that the lost catalogue can have begun.
    let floor: u64 = catalogue
        .cluster
        .as_ref()
        .map_or(0, |cluster| cluster.next_replica.get());
    let next_term: u64 = floor.max(sharing.term + 1);
    match (change, &known.sharing.iscsi) {
        (SharingChange::Mount(fence), _) => advance(catalogue, &mut sharing, fence)?,
        (SharingChange::RecordMount { node, is_writable }, _) => record_mount(&mut sharing.mounts, node, *is_writable)?,
        (SharingChange::MovePortal { node, address }, _) => {
            let mut portals = sharing.iscsi.iter_mut().flat_map(|export| &mut export.portals);
            if let Some(portal) = portals.find(|portal| portal.node == *node) {
                portal.address.clone_from(address);
            }
        }
        (SharingChange::Read(client), None) if known.sharing.writer.is_none() => {
            enlist(&mut sharing.readers, client, "the number of readers")?;
        }
        (SharingChange::Attach { client, instead_of }, None) if known.sharing.readers.is_empty() => {
            attach(&mut sharing, name, client, *instead_of)?;
        }
        (SharingChange::Detach(meant), None) => detach(&mut sharing, |own| {
            meant
                .as_ref()
                .is_none_or(|meant| meant.name == own.name && meant.generation >= own.generation)
        }),
        (SharingChange::TakeOver(client), None) => take_over(&mut sharing, name, client)?,
        (SharingChange::Export(Some(export)), before) if known.sharing.clients().next().is_none() => {
            check(export)?;
            let id: u64 = before.as_ref().map_or(next_term, |before| before.id);
            let has_naa6: bool = sharing.gets_naa6(export.has_naa6);
            sharing.had_naa6 = has_naa6;
            sharing.iscsi = Some(Box::new(Export {
                id,
                has_naa6,
                ..Export::clone(export)
            }));
        }
        (SharingChange::Export(None), Some(_)) => (sharing.iscsi, sharing.writer) = (None, None),
        (SharingChange::Serve { engine, term }, Some(_)) if *term == sharing.term => {
            sharing.writer = Some(engine.clone());
        }
        (SharingChange::Export(None) | SharingChange::Serve { .. }, _) => {}
        _ => return Err(Refusal::Precondition(sharing.obstacle(name))),
    }
    if (&sharing.writer, sharing.is_active()) != (&known.sharing.writer, known.sharing.is_active()) {
        sharing.term = next_term;
    }
    let change: Option<Change> = (sharing != known.sharing).then(|| {
        Change::Volume(VolumeRecord {
            sharing,
            ..known.clone()
        })
    });
    Ok((Outcome::Volume(group), Vec::from_iter(change)))
}

/// A fence only moves forward, so a request that is late or repeated changes nothing.
fn advance(catalogue: &Catalogue, sharing: &mut Sharing, fence: &MountFence) -> Result<(), Refusal> {
    ClientId::new(&fence.node, fence.generation).map_err(|error| Refusal::Precondition(error.to_string()))?;
    let progress = |own: &MountFence| -> (u64, i32) { (own.generation, own.stage) };
    if sharing.fence_of(&fence.node).map(progress) >= Some(progress(fence)) {
        return Ok(());
    }
    let fences: &mut Vec<MountFence> = &mut sharing.fences;
    fences.retain(|own| own.node != fence.node);
    let has_left = |own: &MountFence| catalogue.node_by_name(&own.node).is_none();
    if let Some(oldest) = fences.iter().position(has_left).filter(|_| fences.len() >= FENCES_MAX) {
        fences.remove(oldest);
    }
    fences.push(fence.clone());
    if fence.stage() == FenceStage::Complete {
        sharing.mounts.retain(|own| own.name != fence.node);
    }
    Ok(())
}

/// Adds or removes a node's writable mount. A late removal keeps the record of a newer mount, and a late addition costs
/// at most one needless fence.
fn record_mount(mounts: &mut Vec<Sharer>, node: &Sharer, is_writable: bool) -> Result<(), Refusal> {
    ClientId::new(&node.name, node.generation).map_err(|error| Refusal::Precondition(error.to_string()))?;
    if is_writable {
        return enlist(mounts, node, "the number of mounts");
    }
    mounts.retain(|own| own.name != node.name || own.generation > node.generation);
    Ok(())
}

fn not_attached(volume: &str, client: &str, generation: u64) -> Refusal {
    Refusal::Precondition(format!(
        "client '{client}' no longer has volume '{volume}' attached in generation {generation}"
    ))
}

fn attach(sharing: &mut Sharing, volume: &str, client: &Sharer, instead_of: u64) -> Result<(), Refusal> {
    let mut clients = sharing.writer.iter_mut().chain(&mut sharing.other);
    match (clients.find(|own| own.name == client.name), instead_of) {
        (Some(own), 0) if own.generation <= client.generation => own.generation = client.generation,
        (Some(own), _) if own.generation <= instead_of || own == client => own.generation = client.generation,
        (None, 0) => match sharing {
            Sharing {
                writer: free @ None, ..
            }
            | Sharing { other: free @ None, .. } => *free = Some(client.clone()),
            _ => {
                let obstacle: String = sharing.obstacle(volume);
                return Err(Refusal::Precondition(format!(
                    "at most two clients can share a volume, and {obstacle}"
                )));
            }
        },
        _ => return Err(not_attached(volume, &client.name, instead_of)),
    }
    match &sharing.other {
        _ if ![0, client.generation].contains(&instead_of) => {}
        Some(other) if other == client => (sharing.has_successor, sharing.writer_returns) = (true, false),
        _ => sharing.writer_returns = sharing.has_successor,
    }
    Ok(())
}

fn enlist(list: &mut Vec<Sharer>, client: &Sharer, what: &'static str) -> Result<(), Refusal> {
    if let Some(own) = list.iter_mut().find(|own| own.name == client.name) {
        own.generation = own.generation.max(client.generation);
    } else if list.len() < READERS_MAX {
        list.push(client.clone());
    } else {
        let rule = format!("a volume has at most {READERS_MAX}: clone it for the others");
        return Err(invalid(what, list.len() + 1, rule));
    }
    Ok(())
}

fn detach(sharing: &mut Sharing, is_meant: impl Fn(&Sharer) -> bool) {
    sharing.readers.retain(|own| !is_meant(own));
    let mut remaining = [sharing.writer.take(), sharing.other.take()]
        .into_iter()
        .flatten()
        .filter(|own| !is_meant(own));
    (sharing.writer, sharing.other) = (remaining.next(), remaining.next());
    sharing.has_successor &= sharing.other.is_some();
    sharing.writer_returns &= sharing.other.is_some();
}

fn take_over(sharing: &mut Sharing, volume: &str, client: &Sharer) -> Result<(), Refusal> {
    match (&mut sharing.writer, &mut sharing.other) {
        (Some(writer), _) if writer == client => {}
        (Some(writer), Some(other)) if other == client && sharing.has_successor => {
            std::mem::swap(writer, other);
            sharing.has_successor = std::mem::take(&mut sharing.writer_returns);
        }
        (Some(writer), Some(other)) if other == client => {
            return Err(Refusal::Precondition(format!(
                "'{}' has taken volume '{volume}' over, so '{}' cannot write until that one detaches",
                writer.name, client.name
            )));
        }
        _ => return Err(not_attached(volume, &client.name, client.generation)),
    }
    Ok(())
}

fn check(export: &Export) -> Result<(), Refusal> {
    if export.initiators.len() > INITIATORS_MAX {
        let rule = format!("an export names at most {INITIATORS_MAX}: name none, and rely on CHAP");
        return Err(invalid("the number of initiators", export.initiators.len(), rule));
    }
    let is_word = |text: &str| {
        (1..=NAME_BYTES_MAX).contains(&text.len())
            && !text.contains(|letter: char| letter.is_control() || letter.is_whitespace())
    };
    for name in &export.initiators {
        if !is_word(name) || name.contains(',') || !["iqn.", "eui.", "naa."].iter().any(|kind| name.starts_with(kind)) {
            let rule: &str =
                "an iSCSI name begins with iqn., eui. or naa., and has at most 223 bytes without spaces or commas";
            return Err(invalid(
                "an initiator",
                format!("{name:.NAME_BYTES_MAX$}").escape_debug(),
                rule,
            ));
        }
    }
    for credential in export.chap.iter().chain(&export.mutual_chap) {
        if !is_word(&credential.user) {
            let shown = format!("{:.NAME_BYTES_MAX$}", credential.user);
            return Err(invalid(
                "a CHAP user",
                shown.escape_debug(),
                "use 1 to 223 bytes without spaces",
            ));
        }
        if !(12..=255).contains(&credential.secret.len()) || credential.secret.contains(char::is_control) {
            let rule: &str = "use 12 to 255 bytes without line breaks; Windows takes at most 16";
            return Err(invalid(
                "a CHAP secret",
                format!("{} bytes", credential.secret.len()),
                rule,
            ));
        }
    }
    match (&export.chap, &export.mutual_chap) {
        (chap, Some(mutual)) if chap.as_ref().is_none_or(|chap| chap.secret == mutual.secret) => Err(invalid(
            "the mutual CHAP user",
            &mutual.user,
            "give initiators a CHAP secret too, and a different one",
        )),
        _ => Ok(()),
    }
}
