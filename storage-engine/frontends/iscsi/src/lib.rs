//! An iSCSI target (RFC 7143) with one SCSI disk (SPC-4, SBC-3), as state machines over bytes. It has no sockets, threads or clocks.
//!
//! A connection begins as a [`Login`]. That ends in a [`Discovery`] session, or in a [`Session`] that a disk's thread drives. A session
//! has one connection and error recovery level 0: after a protocol or digest error it closes, and the initiator logs in again.
//!
//! | module | contents |
//! |---|---|
//! | [`wire`] | PDUs, digests and text keys |
//! | `login` | authentication, negotiation and discovery |
//! | `scsi` | what each SCSI command does, as steps of block operations |
//! | `unit` | what the sessions of one volume share: reservations, unit attentions, resets |
//! | `session` | command numbering, data transfer and task management |
#![forbid(unsafe_code)]

pub mod limits;
mod login;
mod scsi;
mod session;
mod unit;
pub mod wire;

pub use login::{Access, Discovery, Established, ListedTarget, Login, Next, Refusal};
pub use session::Session;
pub use unit::Unit;
