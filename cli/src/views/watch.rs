//! Output of `cairn dashboard` and `cairn report`.

use serde::{Deserialize, Serialize};

use super::{View, count};

/// Where a dashboard lets the next browser in.
#[derive(Serialize, Deserialize, Debug)]
pub(crate) struct DashboardView {
    /// On 127.0.0.1.
    pub(crate) port: u16,
    /// With a token that works once, unless nobody signs in.
    pub(crate) path: String,
}

impl View for DashboardView {
    fn table(&self) -> String {
        let once: &str = if self.path == "/" {
            ""
        } else {
            " (works once; another is printed then)"
        };
        format!("Open http://127.0.0.1:{}{}{once}", self.port, self.path)
    }
}

/// An archive for support.
#[derive(Serialize, Debug, Default)]
pub(crate) struct ReportView {
    /// Where it is.
    pub(crate) file: String,
    /// What is in it.
    pub(crate) files: Vec<String>,
    /// What could not be had, and why.
    pub(crate) missing: Vec<String>,
}

impl View for ReportView {
    fn table(&self) -> String {
        let missing: String = self.missing.iter().map(|line| format!("\nMissing: {line}")).collect();
        format!(
            "Wrote {} with {}. It has names, and no secrets.{missing}",
            self.file,
            count(self.files.len(), "file")
        )
    }
}
