//! Counts of a core's work in flight, to check its bounds and whether it is idle.

/// Counts of a core's work in flight. All of them are bounded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// The bytes of log records that wait to be put into a frame.
    pub log_bytes: u64,
    /// Log frames that are being written.
    pub frames: usize,
    /// Disk reads that are queued or in flight.
    pub reads: usize,
    /// Bytes queued to peers, as the core counts them.
    pub link_bytes: usize,
    /// Bytes that leaders have taken of their links' windows, or retain for followers that wait for one.
    pub window_bytes: usize,
    /// Pending frontend requests and commands in gateways, including those of closed devices.
    pub operations: usize,
    /// Proposals of leaders that are not applied.
    pub proposals: usize,
    /// Append messages that wait for payload to be read back.
    pub held_messages: usize,
    /// Repaired blocks that have not been written back to the disk yet.
    pub write_backs: usize,
    /// Payload that groups keep in memory until it is durable.
    pub payload_bytes: u64,
}
