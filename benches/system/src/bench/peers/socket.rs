//! A load generator for the socket of Longhorn's controller, with the same queue depth and figures as fio.
//!
//! A message is a 26-byte little-endian header, followed by data. The header has the magic (16 bits), sequence and type
//! (32 each), offset (64), and size and data length (32 each). There is no message for a flush.

use std::hash::Hasher as _;
use std::io::{BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use cairn_tests::fio::Figures;
use cairn_tests::samples::Samples;

use crate::bench::load::{Access, Load, Operation};

const MAGIC: u16 = 0x1b01;
const HEADER_BYTES: usize = 26;
const READ: u32 = 0;
const WRITE: u32 = 1;
const RESPONSE: u32 = 2;
const UNMAP: u32 = 7;

/// A connection.
pub(super) struct Client {
    socket: UnixStream,
    answers: BufReader<UnixStream>,
}

impl Client {
    pub(super) fn connect(path: &Path) -> Result<Self> {
        let socket = UnixStream::connect(path)?;
        let answers = BufReader::with_capacity(64 << 10, socket.try_clone()?);
        Ok(Self { socket, answers })
    }

    /// Keeps as many requests under way as the load says, until its time or its bytes are over.
    pub(super) fn run(mut self, load: &Load) -> Result<Figures> {
        let blocks: u64 = (load.range.end - load.range.start) / load.block_bytes;
        let count_max = load.bytes_max / load.block_bytes;
        let hash = |number: u64| {
            let mut hasher = std::hash::DefaultHasher::new();
            hasher.write_u64(load.seed);
            hasher.write_u64(number);
            hasher.finish()
        };
        let mut shuffled: Vec<u64> = Vec::new();
        if load.access == Access::Shuffled {
            shuffled.extend(0..blocks);
            shuffled.sort_by_cached_key(|block| hash(*block));
        }
        let block_of = |number: u64| match load.access {
            Access::Sequential => number % blocks,
            Access::Random => hash(number) % blocks,
            Access::Shuffled => shuffled[usize::try_from(number % blocks).unwrap_or_default()],
        };
        // A rebuild skips blocks that are equal, so loads with different seeds write different bytes.
        let data = vec![load.seed.to_le_bytes()[0] | 0x80; usize::try_from(load.block_bytes)?];
        let mut place = data.clone();
        let began_unix_ms = u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
        let start = Instant::now();
        // Answers that come while it waits count a little too long: by the time between two requests at most.
        let wait_for = |number: u64| {
            if let Some(rate) = load.rate {
                let due = start + Duration::from_secs(number) / rate;
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
            }
        };
        let (mut begun, mut sent, mut samples) = (Vec::new(), 0, Samples::default());
        for _ in 0..u64::from(load.depth).min(count_max) {
            wait_for(sent);
            begun.push(Instant::now());
            self.send(load, sent, block_of(sent), &data)?;
            sent += 1;
        }
        while u64::try_from(samples.len())? < sent {
            let number = self.answer(&mut place)?;
            samples.note(begun[number]);
            if sent < count_max && start.elapsed() < Duration::from_secs(load.seconds.into()) {
                wait_for(sent);
                begun.push(Instant::now());
                self.send(load, sent, block_of(sent), &data)?;
                sent += 1;
            }
        }
        Ok(figures(&samples, load, start, began_unix_ms))
    }

    fn send(&mut self, load: &Load, number: u64, block: u64, data: &[u8]) -> Result<()> {
        let data = if load.is_write() { data } else { &[] };
        let mut message = Vec::with_capacity(HEADER_BYTES + data.len());
        message.extend(MAGIC.to_le_bytes());
        message.extend(u32::try_from(number)?.to_le_bytes());
        let kind: u32 = match load.operation {
            Operation::Read => READ,
            Operation::Write | Operation::Commit => WRITE,
            Operation::Trim => UNMAP,
        };
        message.extend(kind.to_le_bytes());
        message.extend((load.range.start + block * load.block_bytes).to_le_bytes());
        message.extend(u32::try_from(load.block_bytes)?.to_le_bytes());
        message.extend(u32::try_from(data.len())?.to_le_bytes());
        message.extend(data);
        Ok(self.socket.write_all(&message)?)
    }

    /// Takes the next answer, and says to which request.
    fn answer(&mut self, place: &mut [u8]) -> Result<usize> {
        let mut header = [0; HEADER_BYTES];
        self.answers.read_exact(&mut header)?;
        let field = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let (number, kind, length) = (field(2), field(6), field(22));
        ensure!(
            kind == RESPONSE,
            "Longhorn answers a request with a message of type {kind}"
        );
        let length = usize::try_from(length)?;
        ensure!(length <= place.len(), "Longhorn answers with {length} bytes");
        self.answers.read_exact(&mut place[..length])?;
        Ok(usize::try_from(number)?)
    }
}

fn figures(samples: &Samples, load: &Load, start: Instant, began_unix_ms: u64) -> Figures {
    let end = Instant::now();
    let seconds = (end - start).as_secs_f64();
    let micros = |wait: Duration| wait.as_secs_f64() * 1e6;
    let requests = samples.len() as u64;
    let bytes = requests * load.block_bytes;
    Figures {
        iops: requests as f64 / seconds,
        mib_per_s: bytes as f64 / seconds / f64::from(1 << 20),
        p50_us: micros(samples.percentile(50)),
        p99_us: micros(samples.percentile(99)),
        longest_us: micros(samples.longest_wait(start, end)),
        bytes,
        requests,
        errors: 0,
        began_unix_ms,
    }
}
