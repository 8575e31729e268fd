//! The little of ONC RPC (RFC 5531) and NFS 4.1 (RFC 8881) that is looked at in passing.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

/// Twice the largest read or write that the file server offers.
const RECORD_BYTES_MAX: usize = 2 << 20;
const LAST_FRAGMENT: u32 = 1 << 31;
/// A record without a message.
pub(super) const EMPTY: [u8; 4] = LAST_FRAGMENT.to_be_bytes();
const REPLY: u32 = 1;
const SYSTEM_ERR: u32 = 5;
const SETATTR: u32 = 34;
const WRITE: u32 = 38;
const PUTFH: u32 = 22;
const SEQUENCE: u32 = 53;
const CREATE_SESSION: u32 = 43;
/// CREATE, OPEN, REMOVE, and the SAVEFH of a RENAME or LINK.
const DIRECTORY_CHANGES: [u32; 4] = [6, 18, 28, 32];
// Bits of attributes.
const SIZE: u64 = 1 << 4;
const MODE: u64 = 1 << 33;
const OWNER: u64 = 1 << 36;
const GROUP: u64 = 1 << 37;
const UNSTABLE: u32 = 0;
const NFS4ERR_IO: u32 = 5;
/// What a dead device can cause: IO, NXIO, INVAL, NOSPC, ROFS, STALE, BADHANDLE and SERVERFAULT.
const DEVICE_ERRORS: [u32; 8] = [5, 6, 22, 28, 30, 70, 10_001, 10_006];

// Positions in words of a record. With AUTH_SYS a reply's verifier is empty.
const XID: usize = 1;
const DIRECTION: usize = 2;
const STATUS: usize = 7;
const TAG_BYTES: usize = 8;
/// In a call.
const CREDENTIAL_BYTES: usize = 8;
// After a reply's tag. The third operation follows SEQUENCE and PUTFH.
const FIRST_OPERATION: usize = 1;
const THIRD_OPERATION: usize = 14;

/// One message, with the marks of its fragments.
#[derive(Debug, Default)]
pub(super) struct Record(Vec<u8>);

impl Record {
    /// Replaces it with the stream's next one.
    pub(super) async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        self.read_within(stream, Duration::MAX).await
    }

    /// The same, and fails if no byte arrives for `silence`.
    pub(super) async fn read_within(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        silence: Duration,
    ) -> io::Result<()> {
        self.0.clear();
        loop {
            let mark: u32 = timeout(silence, stream.read_u32()).await??;
            self.0.extend(mark.to_be_bytes());
            let end: usize = self.0.len() + (mark & !LAST_FRAGMENT) as usize;
            if end > RECORD_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "an RPC record of {end} bytes exceeds {RECORD_BYTES_MAX}"
                )));
            }
            self.0.reserve(end - self.0.len());
            while self.0.len() < end {
                let mut rest = (&mut *stream).take((end - self.0.len()) as u64);
                if timeout(silence, rest.read_buf(&mut self.0)).await?? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            if mark & LAST_FRAGMENT != 0 {
                return Ok(());
            }
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn word(&self, index: usize) -> Option<u32> {
        Some(u32::from_be_bytes(*self.0.get(index * 4..)?.first_chunk()?))
    }

    /// The position after the string whose length is at `index`.
    fn skip(&self, index: usize) -> Option<usize> {
        Some(index + 1 + self.word(index)?.div_ceil(4) as usize)
    }

    fn after_tag(&self, index: usize) -> Option<u32> {
        self.word(self.skip(TAG_BYTES)? + index)
    }

    /// Callbacks and their replies travel the other way.
    pub(super) fn is_reply(&self) -> bool {
        self.word(DIRECTION) == Some(REPLY)
    }

    pub(super) fn xid(&self) -> u32 {
        self.word(XID).unwrap_or(0)
    }

    /// Whether this reply must wait for a journal commit: it reports an error that may be the device's, a new client's recovery
    /// record, or a change of attributes, which Ganesha does not make durable.
    pub(super) fn needs_commit(&self) -> bool {
        self.word(STATUS).is_some_and(|status| DEVICE_ERRORS.contains(&status))
            || self.after_tag(FIRST_OPERATION) == Some(CREATE_SESSION)
            || self.after_tag(THIRD_OPERATION) == Some(SETATTR)
    }

    /// Whether this reply may acknowledge a change of a directory.
    pub(super) fn changes_directory(&self) -> bool {
        self.after_tag(THIRD_OPERATION)
            .is_some_and(|operation| DIRECTORY_CHANGES.contains(&operation))
    }

    fn set_word(&mut self, index: usize, word: u32) {
        self.0[index * 4..][..4].copy_from_slice(&word.to_be_bytes());
    }

    /// The position of `operation` in a call that begins with SEQUENCE, PUTFH and it.
    fn call_of(&self, operation: u32) -> Option<usize> {
        let tag: usize = self.skip(self.skip(CREDENTIAL_BYTES)? + 1)?;
        let sequence: usize = self.skip(tag)? + 2;
        let third: usize = self.skip(sequence + 10)?;
        let found: [Option<u32>; 3] = [sequence, sequence + 9, third].map(|index| self.word(index));
        (found == [SEQUENCE, PUTFH, operation].map(Some)).then_some(third)
    }

    /// Whether this call is a write that must be durable when it is answered.
    pub(super) fn is_stable_write(&self) -> bool {
        let stability: Option<u32> = self.call_of(WRITE).and_then(|write| self.word(write + 7));
        stability.is_some_and(|stability| stability != UNSTABLE)
    }

    /// In a SETATTR whose attributes end with an unpadded owner or group: the positions of their length, of its length and of the end.
    fn unterminated_owner(&self) -> Option<[usize; 3]> {
        let bitmap: usize = self.call_of(SETATTR)? + 5;
        let words: u32 = self.word(bitmap).filter(|words| *words >= 2)?;
        let mask: u64 = u64::from(self.word(bitmap + 1)?) | u64::from(self.word(bitmap + 2)?) << 32;
        let has = |attributes: u64| -> bool { mask & attributes != 0 };
        let list: usize = bitmap + 1 + words as usize;
        let mut name: usize = list + 1 + 2 * usize::from(has(SIZE)) + usize::from(has(MODE));
        if has(OWNER) && has(GROUP) {
            name = self.skip(name)?;
        }
        let end: usize = self.skip(list)?;
        let is_last: bool = has(OWNER | GROUP) && !has(!(SIZE | MODE | OWNER | GROUP)) && self.skip(name)? == end;
        let is_whole: bool = self.word(0)? & LAST_FRAGMENT != 0 && end * 4 <= self.0.len();
        (is_last && is_whole && self.word(name)? % 4 == 0).then_some([list, name, end])
    }

    /// Ganesha 9.14 reads a numeric owner up to the next NUL, also past the attributes. So `chown` to an id of four or eight digits
    /// fails or sets another id, depending on its heap. This appends the NUL.
    pub(super) fn terminate_owner(&mut self) {
        let Some([list, name, end]) = self.unterminated_owner() else {
            return;
        };
        self.0.splice(end * 4..end * 4, [0; 4]);
        for (index, added) in [(0, 4), (list, 4), (name, 1)] {
            self.set_word(index, self.word(index).unwrap_or(0) + added);
        }
    }

    /// For the reply to a stable write. If its flush has failed, Ganesha reports an unstable write, whose COMMIT then succeeds
    /// because the error is consumed. This restores the error.
    pub(super) fn require_stable(&mut self) {
        let is_unstable: bool =
            [0, 1, 3].map(|index| self.after_tag(THIRD_OPERATION + index)) == [WRITE, 0, UNSTABLE].map(Some);
        let Some(count) = self.skip(TAG_BYTES).filter(|_| is_unstable) else {
            return;
        };
        let status: usize = count + THIRD_OPERATION + 1;
        self.0.truncate((status + 1) * 4);
        let mark: u32 = LAST_FRAGMENT | u32::try_from(status * 4).unwrap_or(0);
        for (index, word) in [(0, mark), (STATUS, NFS4ERR_IO), (count, 3), (status, NFS4ERR_IO)] {
            self.set_word(index, word);
        }
    }

    /// The reply that fails this call with an I/O error, also on a hard mount.
    pub(super) fn failure(&self) -> Vec<u8> {
        encode(&[LAST_FRAGMENT | 24, self.xid(), REPLY, 0, 0, 0, SYSTEM_ERR])
    }
}

fn encode(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_be_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(status: u32, tag: &[u32], operation: u32) -> Record {
        let sequence: [u32; 11] = [53, 0, 9, 9, 9, 9, 1, 0, 63, 63, 0];
        Record(encode(
            &[
                &[0, 7, REPLY, 0, 0, 0, 0, status],
                tag,
                &[3],
                &sequence,
                &[22, 0, operation, status],
            ]
            .concat(),
        ))
    }

    fn call(operations: &[u32]) -> Record {
        let header: [u32; 15] = [7, 0, 2, 100_003, 4, 1, 1, 8, 9, 9, 0, 0, 0, 1, 4];
        let body: Vec<u8> = encode(&[&header[..], &[SEQUENCE], &[9; 8], &[PUTFH, 5, 9, 9], operations].concat());
        Record([encode(&[LAST_FRAGMENT | u32::try_from(body.len()).unwrap()]), body].concat())
    }

    #[test]
    fn an_owner_at_the_end_of_the_attributes_gets_a_terminator() {
        let id: u32 = u32::from_be_bytes(*b"1000");
        let cases: [(u64, &[u32], &[u32]); 5] = [
            (GROUP, &[8, 4, id], &[12, 5, id, 0]),
            (SIZE | OWNER, &[20, 0, 4, 8, id, id], &[24, 0, 4, 9, id, id, 0]),
            (MODE | OWNER | GROUP, &[20, 4, 4, id, 4, id], &[24, 4, 4, id, 5, id, 0]),
            (GROUP, &[8, 3, id << 8], &[8, 3, id << 8]),
            (GROUP, &[404, 400, id], &[404, 400, id]),
        ];
        for (mask, sent, passed) in cases {
            let bitmap: [u32; 3] = [2, mask & SIZE, mask >> 32].map(|word| word.try_into().unwrap());
            let setattr =
                |list: &[u32]| -> Record { call(&[&[SETATTR, 9, 9, 9, 9][..], &bitmap, list, &[9, 0]].concat()) };
            let mut record: Record = setattr(sent);
            record.terminate_owner();
            assert_eq!(record.0, setattr(passed).0);
        }
    }

    #[test]
    fn device_errors_and_changed_attributes_wait_for_a_commit() {
        for tag in [&[0][..], &[5, 1, 1]] {
            assert!(reply(0, tag, SETATTR).needs_commit() && reply(5, tag, 38).needs_commit());
            assert!(!reply(0, tag, 38).needs_commit() && !reply(2, tag, 15).needs_commit());
        }
        assert!(!Record::default().needs_commit());
    }

    #[test]
    fn a_stable_write_that_was_not_flushed_fails() {
        for stability in [UNSTABLE, 1, 2] {
            let write: Record = call(&[WRITE, 9, 9, 9, 9, 9, 9, stability]);
            assert_eq!(write.is_stable_write(), stability != UNSTABLE);
            let sent: Vec<u8> = [reply(0, &[0], WRITE).0, encode(&[4096, stability, 9, 9])].concat();
            let mut passed: Record = Record(sent.clone());
            passed.require_stable();
            let failed: Vec<u8> = [&encode(&[LAST_FRAGMENT | 96]), &reply(NFS4ERR_IO, &[0], WRITE).0[4..]].concat();
            assert_eq!(passed.0, if stability == UNSTABLE { failed } else { sent });
        }
    }

    #[tokio::test]
    async fn a_record_ends_with_its_last_fragment_and_is_bounded() {
        let bytes: Vec<u8> = encode(&[4, 1, LAST_FRAGMENT | 4, 2, LAST_FRAGMENT | 8, 3]);
        let (mut stream, mut record): (&[u8], Record) = (&bytes, Record::default());
        record.read(&mut stream).await.unwrap();
        assert_eq!(record.bytes(), &bytes[..16]);
        assert_eq!(
            record.read(&mut stream).await.unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
        assert!(
            record
                .read(&mut &[0xff; 4][..])
                .await
                .unwrap_err()
                .to_string()
                .contains("exceeds")
        );
    }
}
