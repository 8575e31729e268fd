//! Output of `cairn dashboard` and `cairn report`.

use serde::{Deserialize, Serialize};

use super::{View, count};

/// The dashboard's sign-in link.
#[derive(Serialize, Deserialize, Debug)]
pub(crate) struct DashboardView {
    /// The port on 127.0.0.1.
    pub(crate) port: u16,
    /// The path with a one-time token, or `/` if sign-in is disabled.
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

/// The result of `cairn report`: a support bundle.
#[derive(Serialize, Debug, Default)]
pub(crate) struct ReportView {
    /// The archive's path.
    pub(crate) file: String,
    /// The names of the files in the archive.
    pub(crate) files: Vec<String>,
    /// The parts that could not be collected, each with the reason.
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
