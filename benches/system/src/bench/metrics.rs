//! Reads one metric of a running engine.

use anyhow::{Context, Result};
use cairn_tests::Engine;
use cairn_tests::metrics::Page;

/// The sum over its labels. A missing metric is an error, so that it cannot pass for 0.
pub(super) fn metric(engine: &Engine, name: &str) -> Result<f64> {
    Page::fetch(engine.config.at(engine.config.metrics))?
        .sum(name)
        .with_context(|| format!("engine {} has no metric {name}", engine.config.name))
}
