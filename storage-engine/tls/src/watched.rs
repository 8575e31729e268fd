//! A value that is reloaded when its files change, such as a certificate that is renewed while in use.

use std::fmt::Display;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::pem::{self, Stamp};

/// How often the files are looked at, while somebody asks.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug)]
pub struct Watched<T> {
    files: Vec<PathBuf>,
    value: T,
    stamps: Vec<Stamp>,
    /// Files that were found to be of no use: they are told of once.
    refused: Option<Vec<Stamp>>,
    looked: Instant,
}

impl<T> Watched<T> {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// What `read` says.
    pub fn load<E>(files: Vec<PathBuf>, read: impl FnOnce() -> Result<T, E>) -> Result<Self, E> {
        // What changes while they are read is read again.
        let stamps = stamps(&files);
        Ok(Self {
            value: read()?,
            files,
            stamps,
            refused: None,
            looked: Instant::now(),
        })
    }

    /// What is in force, without a look at the files.
    pub fn last(&self) -> &T {
        &self.value
    }

    /// What the files say now. Such as cannot be used leave in force what was read before them.
    pub fn get<E: Display>(&mut self, read: impl FnOnce() -> Result<T, E>) -> &T {
        if self.looked.elapsed() >= LOOK_EVERY {
            self.looked = Instant::now();
            let stamps = stamps(&self.files);
            if stamps != self.stamps {
                self.renew(stamps, read());
            }
        }
        &self.value
    }

    fn renew<E: Display>(&mut self, stamps: Vec<Stamp>, read: Result<T, E>) {
        match read {
            Ok(value) => (self.value, self.stamps, self.refused) = (value, stamps, None),
            Err(error) => {
                if self.refused.as_ref() != Some(&stamps) {
                    tracing::error!(%error, "the new certificate cannot be used: the previous one stays in use");
                }
                self.refused = Some(stamps);
            }
        }
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    files.iter().map(|file| pem::stamp(file)).collect()
}
