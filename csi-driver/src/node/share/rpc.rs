//! The few parts of ONC RPC (RFC 5531) and NFS 4.1 (RFC 8881) messages that the tunnel inspects or rewrites.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

/// The largest RPC record that is accepted: twice the largest read or write that the file server offers.
const RECORD_BYTES_MAX: usize = 2 << 20;
const LAST_FRAGMENT: u32 = 1 << 31;
/// An RPC record without a message, which the tunnel uses as its heartbeat.
pub(super) const EMPTY: [u8; 4] = LAST_FRAGMENT.to_be_bytes();
const REPLY: u32 = 1;
const SYSTEM_ERR: u32 = 5;
// The numbers of NFS 4.1 operations.
const ACCESS: u32 = 3;
const CREATE: u32 = 6;
const GETATTR: u32 = 9;
const GETFH: u32 = 10;
const LINK: u32 = 11;
const LOOKUP: u32 = 15;
const LOOKUPP: u32 = 16;
const OPEN: u32 = 18;
const PUTFH: u32 = 22;
const PUTROOTFH: u32 = 24;
const READDIR: u32 = 26;
const REMOVE: u32 = 28;
const RESTOREFH: u32 = 31;
const SAVEFH: u32 = 32;
const SETATTR: u32 = 34;
const WRITE: u32 = 38;
const CREATE_SESSION: u32 = 43;
const SEQUENCE: u32 = 53;
/// The operations that show that a compound may change a directory. A RENAME or LINK begins with SAVEFH.
const DIRECTORY_CHANGES: [u32; 4] = [CREATE, OPEN, REMOVE, SAVEFH];
// The bits of file attributes in an NFS attribute bitmap.
const TYPE: u64 = 1 << 1;
const CHANGE: u64 = 1 << 3;
const SIZE: u64 = 1 << 4;
const MODE: u64 = 1 << 33;
const OWNER: u64 = 1 << 36;
const GROUP: u64 = 1 << 37;
const CTIME: u64 = 1 << 52;
const MTIME: u64 = 1 << 53;
const MOUNTED_ON_FILEID: u64 = 1 << 55;
const UNSTABLE: u32 = 0;
const NFS4ERR_IO: u32 = 5;
/// The NFS errors that a dead block device can cause: IO, NXIO, INVAL, NOSPC, ROFS, STALE, BADHANDLE and SERVERFAULT.
const DEVICE_ERRORS: [u32; 8] = [5, 6, 22, 28, 30, 70, 10_001, 10_006];

// Positions in an RPC record, in words of 4 bytes. They are fixed because with AUTH_SYS a reply's verifier is empty.
const XID: usize = 1;
const DIRECTION: usize = 2;
const STATUS: usize = 7;
const TAG_BYTES: usize = 8;
/// The position of the credential's length in an RPC call.
const CREDENTIAL_BYTES: usize = 8;
// Positions in words after a reply's tag. The third operation follows SEQUENCE and PUTFH.
const FIRST_OPERATION: usize = 1;
const THIRD_OPERATION: usize = 14;

/// One RPC message, with the record marks of its fragments.
#[derive(Debug, Default)]
pub(super) struct Record(Vec<u8>);

impl Record {
    /// Reads the stream's next record into this buffer.
    pub(super) async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        self.read_within(stream, Duration::MAX).await
    }

    /// Like [`Self::read`], but fails if no byte arrives for `silence`.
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

    /// The position after the bitmap whose length is at `index`.
    fn skip_bitmap(&self, index: usize) -> Option<usize> {
        Some(index + 1 + self.word(index)? as usize)
    }

    /// The first 64 attributes of the bitmap at `index`, if it has that many.
    fn mask(&self, index: usize) -> Option<u64> {
        self.word(index).filter(|words| *words >= 2)?;
        Some(u64::from(self.word(index + 1)?) | u64::from(self.word(index + 2)?) << 32)
    }

    fn hyper(&self, index: usize) -> Option<u64> {
        Some(u64::from(self.word(index)?) << 32 | u64::from(self.word(index + 1)?))
    }

    fn after_tag(&self, index: usize) -> Option<u32> {
        self.word(self.skip(TAG_BYTES)? + index)
    }

    /// Whether this is an RPC reply. The direction does not tell, because the server sends callbacks, and the client
    /// replies.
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

    /// If this is a SETATTR whose attributes end with an unpadded owner or group: the positions of the attributes'
    /// length, of that name's length, and of the attributes' end.
    fn unterminated_owner(&self) -> Option<[usize; 3]> {
        let bitmap: usize = self.call_of(SETATTR)? + 5;
        let mask: u64 = self.mask(bitmap)?;
        let has = |attributes: u64| -> bool { mask & attributes != 0 };
        let list: usize = self.skip_bitmap(bitmap)?;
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

    /// Turns the reply to a stable write into an I/O error if it says that the write is unstable. Ganesha replies so
    /// when its flush has failed, and the later COMMIT would succeed because the error is consumed.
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

    /// Clients keep a file's content, and a directory's names, while its change attribute stays the same. Ganesha reports the later
    /// of mtime and ctime as that, so restoring a future mtime would hide every change since. This bases the attribute on the ctime,
    /// which no client can set. Linux asks for both times whenever it asks for the attribute.
    ///
    /// The `change_info4` of a directory has no times and stays as it is. It differs from the corrected value, which only makes a
    /// client drop its cache.
    pub(super) fn base_change_on_ctime(&mut self) {
        let is_whole: bool = self.word(0).is_some_and(|mark| mark & LAST_FRAGMENT != 0);
        let mut next: Option<usize> = self
            .skip(TAG_BYTES)
            .filter(|_| is_whole)
            .map(|count| count + FIRST_OPERATION);
        while let Some(result) = next {
            next = self.pass_result(result);
        }
    }

    /// Corrects the result at `index`, and returns the position of the next one if Linux can have asked for attributes there.
    fn pass_result(&mut self, index: usize) -> Option<usize> {
        self.word(index + 1).filter(|status| *status == 0)?;
        let body: usize = index + 2;
        match self.word(index)? {
            LOOKUP | LOOKUPP | PUTFH | PUTROOTFH | RESTOREFH | SAVEFH => Some(body),
            ACCESS => Some(body + 2),
            WRITE => Some(body + 4),
            LINK => Some(body + 5),
            SEQUENCE => Some(body + 9),
            GETFH => self.skip(body),
            SETATTR => self.skip_bitmap(body),
            CREATE => self.skip_bitmap(body + 5),
            OPEN => self.skip_refused_delegation(self.skip_bitmap(body + 10)?),
            GETATTR => self.pass_attributes(body),
            READDIR => {
                // After the verifier, each entry has a 1, a cookie, a name and attributes.
                let mut entry: usize = body + 2;
                while self.word(entry)? == 1 {
                    entry = self.pass_attributes(self.skip(entry + 3)?)?;
                }
                None
            }
            _ => None,
        }
    }

    /// The export grants no delegations. A refusal may have a reason, and two of the reasons have a flag (RFC 8881, 18.16.2).
    fn skip_refused_delegation(&self, index: usize) -> Option<usize> {
        match (self.word(index)?, self.word(index + 1)?) {
            (0, _) => Some(index + 1),
            (3, 1 | 2) => Some(index + 3),
            (3, _) => Some(index + 2),
            _ => None,
        }
    }

    /// Corrects the attributes whose bitmap is at `bitmap`, and returns the position after them.
    fn pass_attributes(&mut self, bitmap: usize) -> Option<usize> {
        if let Some((index, change)) = self.corrected_change(bitmap) {
            self.0[index * 4..][..8].copy_from_slice(&change.to_be_bytes());
        }
        self.skip(self.skip_bitmap(bitmap)?)
    }

    /// The position and the new value of the change attribute, if it is based on the mtime.
    fn corrected_change(&self, bitmap: usize) -> Option<(usize, u64)> {
        let (mask, list): (u64, usize) = (self.mask(bitmap)?, self.skip_bitmap(bitmap)?);
        // Attributes are in the order of their bits, so the change attribute is found from the start and the times from the end.
        let ends: u64 = mask & !(CTIME - SIZE) & !(TYPE | MOUNTED_ON_FILEID);
        if ends != CHANGE | CTIME | MTIME || (bitmap + 3..list).any(|index| self.word(index) != Some(0)) {
            return None;
        }
        let change: usize = list + 1 + usize::from(mask & TYPE != 0);
        let times: usize = self
            .skip(list)?
            .checked_sub(6 + 2 * usize::from(mask & MOUNTED_ON_FILEID != 0))?;
        let time =
            |index: usize| -> Option<(i64, u32)> { Some((self.hyper(index)?.cast_signed(), self.word(index + 2)?)) };
        let (ctime, mtime): ((i64, u32), (i64, u32)) = (time(times)?, time(times + 3)?);
        let nanoseconds = |(seconds, rest): (i64, u32)| -> u64 {
            seconds
                .cast_unsigned()
                .wrapping_mul(1_000_000_000)
                .wrapping_add(rest.into())
        };
        // Ganesha adds 1 after a SETATTR within the same tick of its clock.
        let added: u64 = self.hyper(change)?.wrapping_sub(nanoseconds(mtime));
        (mtime > ctime).then_some((change, nanoseconds(ctime).wrapping_add(added)))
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

    /// A successful reply with these results after SEQUENCE and PUTFH.
    fn results(words: &[u32]) -> Record {
        let mut record: Record = reply(0, &[0], 0);
        record.0.truncate(record.0.len() - 8);
        record.0.extend(encode(words));
        record.set_word(0, LAST_FRAGMENT);
        record
    }

    /// What Linux asks for after a write, or with more around it, for a ctime of 2 s.
    fn attributes(has_more: bool, change: u32, mtime_seconds: u32) -> Vec<u32> {
        let times: [u32; 6] = [0, 2, 0, 0, mtime_seconds, 0];
        if has_more {
            [
                &[3, 0x1a, 0xb0_0002, 0, 56, 1, 0, change, 9, 9, 0o644][..],
                &times,
                &[9, 9],
            ]
            .concat()
        } else {
            [&[2, 0x18, 0x30_0000, 40, 0, change, 9, 9][..], &times].concat()
        }
    }

    #[test]
    fn a_future_mtime_does_not_hide_the_ctime_from_the_change_attribute() {
        let open = |delegation: &[u32]| -> Vec<u32> {
            [
                &[OPEN, 0][..],
                &[9; 10],
                &[1, 9],
                delegation,
                &[GETFH, 0, 5, 9, 9, ACCESS, 0, 9, 9],
            ]
            .concat()
        };
        let preceding: [&[u32]; 9] = [
            &[],
            &[LOOKUP, 0, GETFH, 0, 4, 9],
            &[SETATTR, 0, 2, 9, 9],
            &[WRITE, 0, 9, 9, 9, 9],
            &[CREATE, 0, 9, 9, 9, 9, 9, 0, GETFH, 0, 4, 9],
            &[SAVEFH, 0, PUTFH, 0, LINK, 0, 9, 9, 9, 9, 9, RESTOREFH, 0],
            &open(&[0]),
            &open(&[3, 0]),
            &open(&[3, 2, 0]),
        ];
        let cases: [(u32, u32, u32); 3] = [
            (4, 4_000_000_000, 2_000_000_000),
            (4, 4_000_000_001, 2_000_000_001),
            (1, 2_000_000_001, 2_000_000_001),
        ];
        for (mtime_seconds, sent, passed) in cases {
            for has_more in [false, true] {
                let replies = |change: u32| -> Vec<Record> {
                    let values: Vec<u32> = attributes(has_more, change, mtime_seconds);
                    let entry: Vec<u32> = [&[1, 9, 9, 5, 9, 9][..], &values].concat();
                    let listing: Vec<u32> = [&[READDIR, 0, 9, 9][..], &entry, &entry, &[0, 1]].concat();
                    let others: [Vec<u32>; 9] = preceding.map(|before| [before, &[GETATTR, 0], &values].concat());
                    others.iter().chain([&listing]).map(|words| results(words)).collect()
                };
                for (mut record, expected) in replies(sent).into_iter().zip(replies(passed)) {
                    for length in 0..record.0.len() {
                        Record(record.0[..length].to_vec()).base_change_on_ctime();
                    }
                    record.base_change_on_ctime();
                    assert_eq!(record.0, expected.0);
                }
            }
        }
    }

    #[test]
    fn data_that_looks_like_attributes_is_not_changed() {
        const READ: u32 = 25;
        let words: Vec<u32> = [&[READ, 0, 1, 64, GETATTR, 0][..], &attributes(false, 4_000_000_000, 4)].concat();
        let mut record: Record = results(&words);
        record.base_change_on_ctime();
        assert_eq!(record.0, results(&words).0);
    }

    #[tokio::test]
    async fn a_record_ends_with_its_last_fragment_and_is_bounded() {
        let bytes: Vec<u8> = encode(&[4, 1, LAST_FRAGMENT | 4, 2, LAST_FRAGMENT | 8, 3]);
        let (mut stream, mut record): (&[u8], Record) = (&bytes, Record::default());
        record.read(&mut stream).await.unwrap();
        assert_eq!(record.bytes(), &bytes[..16]);
        let cut_off = record.read(&mut stream).await.unwrap_err();
        assert_eq!(cut_off.kind(), io::ErrorKind::UnexpectedEof);
        let too_long = record.read(&mut &[0xff; 4][..]).await.unwrap_err();
        assert!(too_long.to_string().contains("exceeds"));
    }
}
