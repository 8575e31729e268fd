//! Cold data: moving a volume to its cold pool and back, and putting it to sleep (`docs/internals/sleep.md`).

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Refusal, preview};
use crate::command::{Sleep, Source};
use crate::commands::settings::living;
use crate::commands::volumes::RequestedVolume;
use crate::commands::{clones, deletion, settings, terms, volumes};
use crate::policy::VolumePolicy;
use crate::records::VolumeRecord;
use crate::tiering::obstacle;
use crate::wire::Tier;

fn change(catalogue: &Catalogue, group: GroupId, edit: impl FnOnce(&mut VolumePolicy)) -> Decision {
    settings::edit(catalogue, group, |volume| {
        edit(&mut volume.policy);
        Ok(())
    })
}

pub(crate) fn set_cold(catalogue: &Catalogue, group: GroupId, is_cold: bool) -> Decision {
    change(catalogue, group, |policy| match &policy.tier.warm_pool {
        Some(warm) if !is_cold => policy.pool = Some(warm.clone()),
        _ if is_cold && policy.may_cool() && !policy.terms.cold_pool.is_empty() => {
            policy.tier.warm_pool = policy.tier.warm_pool.take().or_else(|| policy.settled_pool.clone());
            policy.pool = Some(policy.terms.cold_pool.clone());
        }
        _ => {}
    })
}

fn check_can_sleep(
    catalogue: &Catalogue,
    group: GroupId,
    is_current: impl Fn(&Tier) -> bool,
) -> Result<&VolumeRecord, Refusal> {
    let volume: &VolumeRecord = living(catalogue, group)?;
    match obstacle(catalogue, volume).or((!is_current(&volume.policy.tier)).then_some("it was used meanwhile")) {
        Some(why) => Err(Refusal::Precondition(format!(
            "volume '{}' cannot sleep, since {why}",
            volume.name
        ))),
        None => Ok(volume),
    }
}

pub(crate) fn begin_sleep(catalogue: &Catalogue, group: GroupId, attempt: u64) -> Decision {
    check_can_sleep(catalogue, group, |tier| tier.attempts + 1 == attempt)?;
    change(catalogue, group, |policy| {
        (policy.tier.attempts, policy.tier.is_falling_asleep) = (attempt, true);
    })
}

/// Deletes the volume and creates an empty one in its place, whose origin is the backup.
pub(crate) fn sleep(catalogue: &Catalogue, group: GroupId, sleep: &Sleep) -> Decision {
    let old: &VolumeRecord = living(catalogue, group)?;
    let places: Vec<(NodeId, DiskId)> = if old.policy.tier.is_asleep && !sleep.places.is_empty() {
        sleep.places.clone()
    } else {
        check_can_sleep(catalogue, group, |tier| {
            tier.is_falling_asleep && tier.attempts == sleep.attempt
        })?;
        let mut members: Vec<Member> = old.members();
        members.sort_by_key(|member| member.kind);
        members.iter().map(|member| (member.node, member.disk)).collect()
    };
    let (_, mut changes) = deletion::delete(catalogue, group, true, false)?;
    // Rename the old volume, or the name would be listed twice until its replicas are dropped.
    for change in &mut changes {
        if let Change::Volume(volume) = change
            && volume.group == group
        {
            volume.name = format!("cairn-replaced-{}", group.get());
            volume.policy.labels.clear();
        }
    }
    let after: Catalogue = preview(catalogue, &changes);
    let asked = RequestedVolume {
        name: &old.name,
        size_bytes: old.size_bytes,
        limits: old.limits,
    };

    let source = Source {
        backup: Some(sleep.backup.clone()),
        ..Source::default()
    };
    let policy = VolumePolicy {
        restore_bytes: sleep.restore_bytes,
        tier: Tier {
            warm_pool: old.policy.tier.warm_pool.clone(),
            is_asleep: true,
            provenance: clones::provenance(old).filter(|_| sleep.keeps_provenance),
            first_group: Some(old.first_group().get()),
            ..Tier::default()
        },
        ..old.policy.clone()
    };
    let (outcome, mut created) = terms::create(
        volumes::create(&after, asked, &places, sleep.encryption.as_ref(), Some(&source)),
        &policy,
    )?;
    for change in &mut created {
        if let Change::Volume(volume) = change {
            volume.sharing.fences.clone_from(&old.sharing.fences);
        }
    }
    changes.extend(created);
    Ok((outcome, changes))
}

pub(crate) fn wake(catalogue: &Catalogue, group: GroupId) -> Decision {
    change(catalogue, group, |policy| {
        (policy.tier.is_falling_asleep, policy.tier.is_asleep) = (false, false);
    })
}
