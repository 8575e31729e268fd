//! A value that is reloaded when its files change, such as a certificate that is renewed while in use.

use std::fmt::Display;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::pem::{self, Stamp};

/// The shortest interval between two checks of the files. They are checked only when the value is used.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A value that is read from files, and reloaded when they change.
#[derive(Debug)]
pub struct Watched<T> {
    files: Vec<PathBuf>,
    value: T,
    stamps: Vec<Stamp>,
    /// The stamps of files that failed to load, so that the error is logged only once.
    refused: Option<Vec<Stamp>>,
    polled_at: Instant,
}

impl<T> Watched<T> {
    /// Reads the files for the first time.
    pub fn load<E>(files: Vec<PathBuf>, read: impl FnOnce() -> Result<T, E>) -> Result<Self, E> {
        // Take the stamps first, so that a change during the read causes a reload.
        let stamps = stamps(&files);
        Ok(Self {
            value: read()?,
            files,
            stamps,
            refused: None,
            polled_at: Instant::now(),
        })
    }

    /// The current value, without checking the files.
    pub fn last(&self) -> &T {
        &self.value
    }

    /// The current value, reloaded if the files have changed. If they cannot be loaded, the previous value stays.
    pub fn get<E: Display>(&mut self, read: impl FnOnce() -> Result<T, E>) -> &T {
        if self.polled_at.elapsed() >= POLL_INTERVAL {
            self.polled_at = Instant::now();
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
