//! An engine of the east that is away, and its return before the others.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use cairn_tests::Engine;
use cairn_tests::nbd::{Address, Client, Dialect};

use super::{Outcome, TIMEOUT, World, write_through};
use crate::image::Image;
use crate::step::{Site, Step};

/// The other engines start when the first one's clients have been served, or after so long.
const HEAD_START: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(50);

/// What a client of the returning engine does.
type Use<T> = Box<dyn FnOnce(&Address) -> T + Send>;

impl World {
    pub(crate) const fn has_absent(&self) -> bool {
        self.absent.is_some()
    }

    pub(crate) fn leave(&mut self, engine: usize) -> Result<()> {
        if self.absent.is_none() {
            self.script.push(format!("leave {engine}"));
            self.clusters[Site::East as usize].engines[engine].terminate(TIMEOUT)?;
            self.absent = Some(engine);
        }
        Ok(())
    }

    /// Reads each export whole, by the size that the engine tells. A client that is refused has `None`.
    pub(crate) fn return_to_read(&mut self, exports: &[String]) -> Result<Vec<Option<Image>>> {
        self.script.push(format!("return_first read_all {}", exports.join(" ")));
        let dialect: Dialect = Dialect {
            timeout: self.timeout,
            ..Dialect::default()
        };
        let reader = |export: &String| -> Use<Option<Image>> {
            let export: String = format!("{export},access=read");
            Box::new(move |address| {
                let mut client: Client = Client::connect_as(address, &export, dialect).ok()?;
                Some(Image::parse(&client.read(0, client.size.try_into().ok()?).ok()?))
            })
        };
        self.return_first(exports.iter().map(reader).collect())
    }

    pub(crate) fn return_to_write(&mut self, step: &Step) -> Result<Outcome> {
        let line: String = super::line_of(step, false);
        self.script.push(format!("return_first {line}"));
        let (step, timeout): (Step, Duration) = (*step, self.timeout);
        let writer: Use<Outcome> = Box::new(move |address| write_through(address, &step, false, timeout));
        Ok(self.return_first(vec![writer])?.remove(0))
    }

    fn return_first<T: Send + 'static>(&mut self, uses: Vec<Use<T>>) -> Result<Vec<T>> {
        let first: usize = self.absent.take().unwrap_or(0);
        let engines: &mut [Engine] = &mut self.clusters[Site::East as usize].engines;
        for engine in engines.iter_mut() {
            if engine.is_running()? {
                engine.kill()?;
            }
        }
        engines[first].start()?;
        engines[first].wait_healthy(TIMEOUT)?;
        let begun: Instant = Instant::now();
        let start = |work: Use<T>| {
            let address: Address = engines[first].nbd_unix();
            thread::spawn(move || work(&address))
        };
        let clients: Vec<JoinHandle<T>> = uses.into_iter().map(start).collect();
        while begun.elapsed() < HEAD_START && !clients.iter().all(JoinHandle::is_finished) {
            thread::sleep(PAUSE);
        }
        self.start_engines(Site::East)?;
        let join = |client: JoinHandle<T>| client.join().map_err(|_| anyhow!("a client has panicked"));
        clients.into_iter().map(join).collect()
    }
}
