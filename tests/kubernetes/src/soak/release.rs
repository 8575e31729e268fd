//! The chart and the image of an earlier release.

use std::path::PathBuf;

use anyhow::{Context, Result};
use cairn_support::releases;

/// What is installed first.
pub(super) struct Release {
    pub(super) chart: PathBuf,
    pub(super) image: PathBuf,
}

impl Release {
    /// From a chart and an image, or from a revision of git.
    pub(super) fn named(words: &[PathBuf]) -> Result<Self> {
        if let [chart, image] = words {
            return Ok(Self {
                chart: chart.clone(),
                image: image.clone(),
            });
        }
        let revision: &PathBuf = words.first().context("--since names nothing")?;
        let release: releases::Release = releases::Release::of(&revision.to_string_lossy())?;
        Ok(Self {
            chart: release.source().join("charts/cairn"),
            image: release.image()?,
        })
    }
}
