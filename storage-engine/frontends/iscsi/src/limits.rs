//! The target's limits. What exceeds one is refused in the way that the protocol provides for it.

use std::time::Duration;

/// The command window of a session. Immediate commands beyond it get TASK SET FULL.
pub const COMMANDS_MAX: u32 = 128;
/// The data that a session asks for with R2Ts, until its commands end. Later commands wait for their R2T.
pub const SOLICITED_BYTES_MAX: usize = 32 << 20;
/// Of that, what has been asked for and has not arrived.
pub const EXPECTED_BYTES_MAX: u32 = 8 << 20;
/// The data that waits to be sent, beyond which a session's reads wait.
pub const UNSENT_BYTES_MAX: usize = 2 << 20;
/// The data of one command, as the Block Limits page reports it.
pub const TRANSFER_BYTES_MAX: u32 = 8 << 20;
/// `MaxRecvDataSegmentLength` and the highest `FirstBurstLength`.
pub const SEGMENT_BYTES_MAX: u32 = 256 << 10;
/// The highest `MaxBurstLength`.
pub const BURST_BYTES_MAX: u32 = 1 << 20;
/// The text of one login or text request.
pub const TEXT_BYTES_MAX: u32 = 8 << 10;
/// Sessions of one volume.
pub const SESSIONS_MAX: usize = 32;
/// Registrations of persistent reservations for one volume.
pub const REGISTRATIONS_MAX: usize = 64;
/// How long an initiator may take to log in, and how long a discovery session may last.
pub const LOGIN_TIME_MAX: Duration = Duration::from_secs(15);
/// How often [`crate::Unit::tick`] is to be called.
pub const TICK: Duration = Duration::from_millis(500);
/// Ticks for which a session may write after its initiator was last known to use it.
pub const LEASE_TICKS: u64 = 8;
/// Ticks without a reply from the volume before a read finds out whether it is stalled, or only makes a write wait.
pub const PROBE_TICKS: u64 = 4;
/// Ticks of silence before a NOP-In asks whether the initiator is still there.
pub const PING_TICKS: u64 = 10;
/// Ticks of silence before its session is closed.
pub const SILENCE_TICKS_MAX: u64 = 60;
/// Ticks for which solicited data may keep an initiator's later requests from being sent.
pub const OVERTAKING_TICKS: u64 = 3;
