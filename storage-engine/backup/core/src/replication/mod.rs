//! Asynchronous replication of a group of volumes (a *copy*) to another cluster, through a repository.
//! `docs/internals/copies.md` has the safety argument.
//!
//! | module | what it does |
//! |---|---|
//! | `records`, `journal` | what the repository says about a copy |
//! | `site` | what a copy needs from its cluster |
//! | `roles` | creation, demotion and promotion |
//! | `membership` | volumes join before a role, and leave after it |
//! | `fencing` | makes the volumes' fences match the role |
//! | `send` | the primary's rounds |
//! | `follow`, `difference`, `rewrite` | the standby's rounds |
//! | `release` | takes volumes out of a copy, without the repository |
//! | `salvaged` | keeps half a round fenced after a salvage |

mod difference;
mod fencing;
mod follow;
mod journal;
mod membership;
mod records;
mod release;
mod rewrite;
mod roles;
mod salvaged;
mod send;
mod site;

pub use journal::Journal;
pub use records::{DIVERGED_PREFIX, Member, Phase, Role, Round, Settings, Shape, is_for_copy};
pub use release::{Rollback, preview_release, release};
pub use roles::Promotion;
pub use site::{Holding, Mark, Patch, Site, Snapshot, VolumeState};

use crate::error::Result;
use crate::mutation::Mutation;

/// One cluster's side of a copy. It keeps no state, so any call may be interrupted, repeated, or run concurrently with
/// another worker's.
#[derive(Clone, Copy)]
pub struct Replicator<'a> {
    /// The copy's records in the repository.
    pub journal: &'a Journal,
    /// The local cluster.
    pub site: &'a dyn Site,
}

impl Replicator<'_> {
    /// Performs the next action of this cluster's role. A primary sends a sync round only if `is_due`.
    pub fn step(self, is_due: bool) -> Result<()> {
        let last: Option<Role> = self.match_fences()?;
        last.iter().try_for_each(|role| self.dismiss_leavers(role).map(drop))?;
        let role: Role = self.journal.living(last)?;
        match role.phase_of(self.site.id()) {
            Some(Phase::Primary) if is_due => self.send(&role).map(drop),
            Some(Phase::Primary) => Ok(()),
            Some(Phase::Demoting) => {
                if !Mutation::LastRoundUnfenced.is_on() {
                    self.fence(&role, &role.settings.volumes, true)?;
                }
                let round: Option<Round> = Some(self.send(&role)?);
                self.journal.advance(Role {
                    phase: Phase::Demoted,
                    round,
                    ..role
                })
            }
            Some(Phase::Promoting) => {
                if !Mutation::PromotedMidRound.is_on()
                    && let Err(error) = self.follow(&role)
                {
                    return self.promote_newer(role, error).and_then(|()| self.step(is_due));
                }
                if !Mutation::LeaseNotAwaited.is_on() {
                    self.site.wait(role.wait_s);
                }
                self.journal.advance(Role {
                    phase: Phase::Primary,
                    wait_s: 0,
                    ..role
                })?;
                self.guard().map(drop)
            }
            Some(Phase::Demoted | Phase::Deleted) | None => self.follow(&role),
        }
    }
}
