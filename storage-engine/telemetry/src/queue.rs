//! Keeps whoever reads standard error from blocking a daemon.
//!
//! A pipe whose reader has stopped blocks its writer, so only one thread writes, and all others append to a bounded queue. A full queue
//! drops its oldest lines: the newest say why a process has ended. The number dropped is logged once the reader is back.
//!
//! The queue is flushed after a panic and at the exit, for a bounded time. A process that is killed loses the lines that were queued.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The size of the queue: some ten thousand lines.
const BYTES_MAX: usize = 2 << 20;
/// How long a flush waits for the reader.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(2);
/// How often dropped lines are reported to a reader that never catches up.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

static QUEUE: Queue = Queue::new();
/// Whether the thread that writes [`QUEUE`] runs.
static IS_QUEUED: OnceLock<bool> = OnceLock::new();

/// Flushes the log when it is dropped.
#[derive(Debug)]
#[must_use = "the last lines are flushed when it is dropped"]
pub struct LogQueue(());

impl LogQueue {
    /// Queues all further lines of this process, also the messages of panics. The first call starts a thread.
    pub fn start() -> Self {
        IS_QUEUED.get_or_init(|| {
            let report = |dropped: u64| tracing::error!(dropped, "lines of this log were dropped: it was not read");
            let writer = thread::Builder::new().name("cairn-log".to_owned());
            let is_started: bool = writer.spawn(move || QUEUE.write_to(io::stderr(), report)).is_ok();
            if is_started {
                std::panic::set_hook(Box::new(log_panic));
            }
            is_started
        });
        Self(())
    }
}

impl Drop for LogQueue {
    fn drop(&mut self) {
        flush_log();
    }
}

/// Writes `text` and a line break to standard error. It never blocks once a [`LogQueue`] has been started.
pub fn to_stderr(text: &str) {
    let line: String = format!("{text}\n");
    if IS_QUEUED.get() == Some(&true) {
        QUEUE.push(line);
    } else {
        // A failure has nowhere to be reported.
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

/// Waits until all queued lines are written, for two seconds at most.
pub fn flush_log() {
    QUEUE.flush(FLUSH_TIME_MAX);
}

/// Replaces the default hook, which writes to standard error itself. It flushes, because the process may abort next.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let (thread, backtrace) = (thread::current(), Backtrace::capture());
    to_stderr(&format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>")));
    if backtrace.status() == BacktraceStatus::Captured {
        to_stderr(&backtrace.to_string());
    }
    flush_log();
}

struct Queue {
    state: Mutex<State>,
    pushed: Condvar,
    drained: Condvar,
}

struct State {
    lines: VecDeque<String>,
    bytes: usize,
    /// The lines lost since the last report.
    dropped: u64,
    /// When the write in progress began.
    writing_since: Option<Instant>,
}

impl State {
    fn pop(&mut self) -> Option<String> {
        let line: String = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }
}

impl Queue {
    const fn new() -> Self {
        Self {
            state: Mutex::new(State {
                lines: VecDeque::new(),
                bytes: 0,
                dropped: 0,
                writing_since: None,
            }),
            pushed: Condvar::new(),
            drained: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, line: String) {
        let mut state: MutexGuard<'_, State> = self.lock();
        while state.bytes + line.len() > BYTES_MAX && state.pop().is_some() {
            state.dropped += 1;
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        drop(state);
        self.pushed.notify_one();
    }

    /// Waits for the next line. The write of the one before has ended.
    fn next(&self) -> String {
        let mut state: MutexGuard<'_, State> = self.lock();
        loop {
            if let Some(line) = state.pop() {
                state.writing_since = Some(Instant::now());
                return line;
            }
            state.writing_since = None;
            self.drained.notify_all();
            state = self.pushed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Writes lines for ever. `report` may push one, so it is called only after a write has succeeded.
    fn write_to(&self, mut sink: impl Write, report: impl Fn(u64)) {
        let mut reported: Instant = Instant::now();
        loop {
            let is_written: bool = sink.write_all(self.next().as_bytes()).is_ok();
            let mut state: MutexGuard<'_, State> = self.lock();
            if !is_written {
                state.dropped += 1;
            } else if state.dropped > 0 && (state.lines.is_empty() || reported.elapsed() >= REPORT_INTERVAL) {
                let dropped: u64 = std::mem::take(&mut state.dropped);
                drop(state);
                report(dropped);
                reported = Instant::now();
            }
        }
    }

    /// The time for which a write has been blocked counts against `limit`, so that repeated flushes do not wait again.
    fn flush(&self, limit: Duration) {
        let state: MutexGuard<'_, State> = self.lock();
        let blocked: Duration = state.writing_since.map_or(Duration::ZERO, |since| since.elapsed());
        let is_pending = |state: &mut State| state.writing_since.is_some() || !state.lines.is_empty();
        drop(
            self.drained
                .wait_timeout_while(state, limit.saturating_sub(blocked), is_pending),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_reader_that_stops_blocks_nobody_and_then_gets_the_newest_lines_and_the_count_of_the_others() {
        static STALLED: Queue = Queue::new();
        const LINES: usize = 10_000;
        let (reader, writer) = io::pipe().unwrap();
        thread::spawn(|| STALLED.write_to(writer, |dropped| STALLED.push(format!("dropped {dropped}\n"))));
        for number in 0..LINES {
            STALLED.push(format!("{number:>999}\n"));
        }
        assert!(STALLED.lock().bytes <= BYTES_MAX);
        STALLED.flush(Duration::from_millis(10));
        let (mut numbers, mut dropped) = (Vec::<usize>::new(), 0);
        let mut lines = BufReader::new(reader).lines();
        while numbers.len() + dropped < LINES {
            let line = lines.next().unwrap().unwrap();
            match line.strip_prefix("dropped ") {
                Some(count) => dropped += count.parse::<usize>().unwrap(),
                None => numbers.push(line.trim().parse().unwrap()),
            }
        }
        assert!(dropped > 0 && numbers.is_sorted());
        assert_eq!((numbers.len() + dropped, numbers.last()), (LINES, Some(&(LINES - 1))));
    }

    #[test]
    fn a_flush_returns_after_the_last_line_is_written() {
        static READ: Queue = Queue::new();
        struct Sink;
        static WRITTEN: Mutex<Vec<u8>> = Mutex::new(Vec::new());
        impl Write for Sink {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                thread::sleep(Duration::from_millis(10));
                WRITTEN.lock().unwrap().write(bytes)
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        thread::spawn(|| READ.write_to(Sink, drop));
        READ.push("first\n".to_owned());
        READ.push("last\n".to_owned());
        READ.flush(Duration::from_secs(3600));
        assert_eq!(*WRITTEN.lock().unwrap(), b"first\nlast\n");
    }
}
