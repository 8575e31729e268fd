//! The target's limits. What exceeds one is refused in the way that the protocol provides for it.

use std::time::Duration;

/// The command window of a session. Immediate commands beyond it get TASK SET FULL.
pub const COMMANDS_MAX: u32 = 128;
/// The most data that a session solicits with R2Ts for its unfinished commands. Later commands wait for their R2T.
pub const SOLICITED_BYTES_MAX: usize = 32 << 20;
/// The most solicited data that may be outstanding: requested by an R2T, and not yet received.
pub const EXPECTED_BYTES_MAX: u32 = 8 << 20;
/// Once this much data waits to be sent to the initiator, a session starts no more reads.
pub const UNSENT_BYTES_MAX: usize = 2 << 20;
/// The most data in one command, as the Block Limits VPD page reports it.
pub const TRANSFER_BYTES_MAX: u32 = 8 << 20;
/// `MaxRecvDataSegmentLength` and the highest `FirstBurstLength`.
pub const SEGMENT_BYTES_MAX: u32 = 256 << 10;
/// The highest `MaxBurstLength`.
pub const BURST_BYTES_MAX: u32 = 1 << 20;
/// The most `key=value` text in one login or text request.
pub const TEXT_BYTES_MAX: u32 = 8 << 10;
/// The most sessions of one volume.
pub const SESSIONS_MAX: usize = 32;
/// The most persistent reservation registrants of one volume.
pub const REGISTRATIONS_MAX: usize = 64;
/// How long an initiator may take to log in, and how long a discovery session may last.
pub const LOGIN_TIME_MAX: Duration = Duration::from_secs(15);
/// How often [`crate::Unit::tick`] is to be called.
pub const TICK: Duration = Duration::from_millis(500);
/// Ticks for which a session may write after its initiator was last known to use it.
pub const LEASE_TICKS: u64 = 8;
/// Ticks without a reply from the volume before a probe read is sent. It tells a stalled volume from one that only
/// delays a write.
pub const PROBE_TICKS: u64 = 4;
/// Ticks of silence before a NOP-In asks whether the initiator is still there.
pub const PING_TICKS: u64 = 10;
/// Ticks without a PDU from the initiator before its session is closed.
pub const SILENCE_TICKS_MAX: u64 = 60;
/// Ticks for which solicited data may keep an initiator's later requests from being sent.
pub const OVERTAKING_TICKS: u64 = 3;
