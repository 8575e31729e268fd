//! Persistent reservations (SPC-4, section 5.12). They always persist through power loss, because the volume replicates them.

mod change;
mod report;
mod table;

pub(super) use change::change;
pub(crate) use change::{Change, Notice};
pub(super) use report::report;
pub(crate) use table::{Nexus, Table};
