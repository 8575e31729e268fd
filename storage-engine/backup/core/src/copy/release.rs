//! Takes volumes out of their copy. This needs no repository, so it is also the last resort when that is lost.

use std::collections::{BTreeMap, BTreeSet};

use super::records::{DIVERGED_PREFIX, PARTIAL, is_for_copy, name_of, number_of};
use super::rewrite::Rewriter;
use super::site::{Site, Snapshot, VolumeState};
use crate::error::{Error, Result};

fn delete_snapshots(site: &dyn Site, volume: &str, is_meant: impl Fn(&str) -> bool) -> Result<()> {
    site.snapshots(volume)?
        .keys()
        .filter(|name| is_for_copy(name) && is_meant(name))
        .try_for_each(|name| site.delete_snapshot(volume, name))
}

pub(super) fn dismiss(site: &dyn Site, volume: &str) -> Result<()> {
    if site.state(volume)? == VolumeState::Outside {
        return Ok(());
    }
    delete_snapshots(site, volume, |_| true)?;
    site.dismiss(volume)
}

/// Makes ordinary volumes of them. Those of a standby go back to their last complete round, whose snapshots' time is returned.
pub fn release(site: &dyn Site, volumes: &BTreeSet<String>) -> Result<Option<u64>> {
    let mut fenced: Vec<(&String, u64, BTreeMap<String, Snapshot>)> = Vec::new();
    let mut is_standby: bool = false;
    for volume in volumes {
        if site.state(volume)? == VolumeState::Fenced {
            fenced.push((volume, site.fence(volume, false)?, site.snapshots(volume)?));
            is_standby |= site.is_following(volume)?;
        }
    }
    let all = || {
        fenced
            .iter()
            .flat_map(|(_, _, snapshots)| snapshots)
            .filter(|(name, _)| is_for_copy(name))
    };
    let mut reset_to: Option<u64> = None;
    if is_standby {
        let complete = all()
            .filter(|(name, _)| !name.ends_with(PARTIAL) && fenced.iter().all(|(_, _, own)| own.contains_key(*name)));
        let (name, snapshot) = complete.max_by_key(|(name, _)| number_of(name)).ok_or_else(|| Error::Conflict("these volumes have no complete round in common: release those that have joined or left the group separately, or delete them with --force".to_owned()))?;
        let present: String = name_of((0, 0), site.new_id()?) + PARTIAL;
        for (volume, token, _) in &fenced {
            // It may be a former primary's, with writes that nothing else has.
            if !site.is_following(volume)? {
                site.cut(
                    &[(*volume).clone()].into(),
                    &format!("{DIVERGED_PREFIX}{:.8}", site.new_id()?.to_string()),
                )?;
            }
            delete_snapshots(site, volume, |name| name.ends_with(PARTIAL))?;
            site.cut(&[(*volume).clone()].into(), &present)?;
            Rewriter::new(site, volume, *token).reset(Some(name), &present)?;
        }
        // Before any complete round is deleted, so that an interrupted release can be repeated.
        fenced
            .iter()
            .try_for_each(|(volume, ..)| site.set_following(volume, false))?;
        reset_to = Some(snapshot.unix_s);
    }
    // A worker leaves a dismissed volume alone.
    volumes.iter().try_for_each(|volume| dismiss(site, volume))?;
    for (volume, token, _) in &fenced {
        site.confirm(volume, *token)?;
        site.unfence(volume, *token)?;
    }
    Ok(reset_to)
}
