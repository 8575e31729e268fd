//! Takes volumes out of their copy. This needs no repository, so it is also the last resort when that is lost.

use std::collections::BTreeSet;

use super::records::{DIVERGED_PREFIX, PARTIAL, is_for_copy, name_of};
use super::rewrite::Rewriter;
use super::salvaged::last_complete;
use super::site::{Holding, Mark, Site, VolumeState};
use crate::error::{Error, Result};
use crate::mutation::Mutation;

fn delete_snapshots(site: &dyn Site, volume: &str, is_meant: impl Fn(&str) -> bool) -> Result<()> {
    site.snapshots(volume)?
        .keys()
        .filter(|name| is_for_copy(name) && is_meant(name))
        .try_for_each(|name| site.delete_snapshot(volume, name))
}

/// Takes a volume out of its copy. A fenced volume keeps its snapshots and its mark, which a later release needs.
pub(super) fn dismiss(site: &dyn Site, volume: &str) -> Result<()> {
    match site.state(volume)? {
        VolumeState::Outside => Ok(()),
        VolumeState::Fenced => site.dismiss(volume),
        VolumeState::Open => {
            delete_snapshots(site, volume, |_| true)?;
            site.dismiss(volume)?;
            site.add_mark(volume, &Mark::RELEASED)
        }
    }
}

/// A fenced volume's mark, corrected for a salvage, which may have taken a former standby back to a half-applied round.
fn believed_mark(site: &dyn Site, volume: &str) -> Result<Mark> {
    let mark: Mark = site.mark(volume)?;
    if mark.holding != Holding::Own || site.unchecked_salvage(volume)?.is_none() || Mutation::SalvageIgnored.is_on() {
        return Ok(mark);
    }
    Ok(Mark {
        version: (0, 0),
        holding: Holding::Standby(last_complete(site, volume)?),
    })
}

/// The name and time of the snapshots to go back to, if one of the volumes is a standby.
fn last_round(site: &dyn Site, volumes: &[&String]) -> Result<Option<(String, u64)>> {
    let marks: Vec<Mark> = volumes
        .iter()
        .map(|volume| believed_mark(site, volume))
        .collect::<Result<_>>()?;
    let newest: Option<Mark> = marks
        .into_iter()
        .filter(|mark| mark.holding != Holding::Own)
        .max_by_key(|mark| mark.version);
    let Some(Holding::Standby(name)) = newest.map(|mark| mark.holding) else {
        return Ok(None);
    };
    let missing = || {
        Error::Conflict("these volumes have no complete round in common: release those that have joined or left the group separately. Otherwise `cairn volume clone --force` gives their present content, which may be half a round".to_owned())
    };
    let (name, mut unix_s): (String, u64) = (name.ok_or_else(missing)?, 0);
    for volume in volumes {
        unix_s = site.snapshots(volume)?.get(&name).ok_or_else(missing)?.unix_s;
    }
    Ok(Some((name, unix_s)))
}

/// The volumes that are fenced, and the standbys that have lost their fence in a salvage.
fn fenced<'a>(site: &dyn Site, volumes: &'a BTreeSet<String>) -> Result<Vec<&'a String>> {
    let is_fenced = |volume: &str| Ok(site.is_fenced(volume)? || site.mark(volume)?.holding != Holding::Own);
    volumes
        .iter()
        .filter_map(|volume| is_fenced(volume).map(|is: bool| is.then_some(volume)).transpose())
        .collect()
}

/// What [`release`] would undo.
#[derive(Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The time of the round that the volumes go back to.
    pub unix_s: u64,
    /// The volumes that are rolled back although their marks say that clients wrote to them last. A snapshot keeps
    /// their content.
    pub with_own_writes: Vec<String>,
}

/// A dry run of [`release`], which fails if that would be refused. `None` if all volumes would keep their content.
pub fn preview_release(site: &dyn Site, volumes: &BTreeSet<String>) -> Result<Option<Rollback>> {
    let fenced: Vec<&String> = fenced(site, volumes)?;
    let Some((_, unix_s)) = last_round(site, &fenced)? else {
        return Ok(None);
    };
    let mut with_own_writes: Vec<String> = Vec::new();
    for volume in fenced {
        if site.mark(volume)?.holding == Holding::Own {
            with_own_writes.push(volume.clone());
        }
    }
    Ok(Some(Rollback {
        unix_s,
        with_own_writes,
    }))
}

/// Turns members of a copy into ordinary volumes. Standby volumes are rolled back to their last complete round, whose
/// time is returned.
pub fn release(site: &dyn Site, volumes: &BTreeSet<String>) -> Result<Option<u64>> {
    // Check first, so that a refused release changes nothing.
    preview_release(site, volumes)?;
    // Dismiss before fencing: workers check membership after taking a token, so none uses a later one than those below.
    if !Mutation::DismissedLast.is_on() {
        volumes.iter().try_for_each(|volume| site.dismiss(volume))?;
    }
    let fenced: Vec<&String> = fenced(site, volumes)?;
    let tokens: Vec<u64> = fenced
        .iter()
        .map(|volume| site.fence(volume, false))
        .collect::<Result<_>>()?;
    let round: Option<(String, u64)> = last_round(site, &fenced)?;
    if let Some((name, _)) = &round {
        let present: String = name_of((0, 0), site.new_id()?) + PARTIAL;
        for (&volume, &token) in fenced.iter().zip(&tokens) {
            let only: BTreeSet<String> = [volume.clone()].into();
            // The volume may be a former primary's, with writes that exist nowhere else.
            if site.mark(volume)?.holding == Holding::Own {
                site.cut(&only, &format!("{DIVERGED_PREFIX}0-{:.8}", site.new_id()?.to_string()))?;
            }
            delete_snapshots(site, volume, |name| name.ends_with(PARTIAL))?;
            site.cut(&only, &present)?;
            Rewriter::new(site, volume, token).reset(Some(name), &present)?;
            let generation: Option<u32> = site.unchecked_salvage(volume)?;
            site.confirm(volume, token)?;
            generation.map_or(Ok(()), |own| site.note_whole(volume, own))?;
        }
    }
    // Mark before deleting any complete round, so that an interrupted release can be repeated.
    volumes
        .iter()
        .try_for_each(|volume| site.add_mark(volume, &Mark::RELEASED))?;
    for volume in volumes {
        delete_snapshots(site, volume, |_| true)?;
        if Mutation::DismissedLast.is_on() {
            site.dismiss(volume)?;
        }
    }
    for (volume, &token) in fenced.iter().zip(&tokens) {
        site.confirm(volume, token)?;
        site.unfence(volume, token)?;
    }
    Ok(round.map(|(_, unix_s)| unix_s))
}
