//! Carries out rollbacks, undeletions and reverts (`docs/internals/undo.md`).
//!
//! | module | what it does |
//! |---|---|
//! | [`request`] | takes a request through its phases |
//! | [`reverts`] | reverts all of some volumes, or none |
//! | [`consistency`] | refuses targets that are not of one instant |
//! | [`writers`] | refuses a revert of only some of the PVCs that a pod writes |
//! | [`rollback`] | `WorkloadRollback` |
//! | [`undelete`] | `VolumeUndelete` |
//! | [`expiry`] | deletes the snapshots that reverts leave |
//! | [`permissions`] | returns lent permissions |
//! | [`crash`] | ends the process after each change, for tests |

pub(crate) mod consistency;
mod crash;
mod expiry;
mod permissions;
pub(crate) mod request;
pub(crate) mod reverts;
mod rollback;
mod undelete;
pub(crate) mod writers;

use std::sync::Arc;

use crate::context::Context;
use crate::crds::{VolumeUndelete, WorkloadRollback};
use crate::decoding;

pub(crate) async fn run(context: Arc<Context>) {
    tokio::join!(
        decoding::control(
            context.watching.clone(),
            context.clone(),
            request::reconcile::<WorkloadRollback>
        ),
        decoding::control(
            context.watching.clone(),
            context.clone(),
            request::reconcile::<VolumeUndelete>
        ),
        expiry::run(&context),
        permissions::run(&context.client),
    );
}
