//! The checks that one command performs, mostly cargo itself.

use std::process::Command;

use anyhow::{Result, bail, ensure};
use cairn_support::steps::Report;
use cairn_support::{cargo, progress, root};
use cairn_tests::Tool;
use cairn_tests::command::Ran;

use super::needs::{DENY_VARIABLE, Variables, find};
use crate::tools::{PROTO, TIDY};

pub(super) fn format(_: &Variables) -> Result<Report> {
    run_cargo(&["fmt", "--all", "--", "--check"])
}

pub(super) fn tidy(_: &Variables) -> Result<Report> {
    run_tool(TIDY, &[], "a rule of style is broken")
}

pub(super) fn generated(_: &Variables) -> Result<Report> {
    run_tool(PROTO, &["proto", "--check"], "a generated file is out of date")
}

pub(super) fn definitions(_: &Variables) -> Result<Report> {
    crate::crdgen::check(root()).map(Into::into)
}

pub(super) fn clippy(_: &Variables) -> Result<Report> {
    run_cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"])?;
    // The suites, which `--all-targets` leaves out as `cargo test` does.
    run_cargo(&["clippy", "--workspace", "--test", "*", "--", "-D", "warnings"])
}

pub(super) fn doc_tests(_: &Variables) -> Result<Report> {
    run_cargo(&["test", "--workspace", "--doc", "--no-fail-fast", "--", "--format=terse"])
}

/// What cargo-deny checks without the network.
pub(super) fn deny(variables: &Variables) -> Result<Report> {
    let ran: Ran = run_deny(variables, &["bans", "licenses", "sources"])?;
    ensure!(
        ran.code == Some(0),
        "deny.toml forbids a dependency\n{}",
        ran.text().trim()
    );
    Ok(Report::Passed)
}

/// The advisories, which need their database.
pub(super) fn advisories(variables: &Variables) -> Result<Report> {
    let ran: Ran = run_deny(variables, &["advisories"])?;
    if ran.code == Some(0) {
        return Ok(Report::Passed);
    }
    if ran.text().contains("failed to fetch advisory database") {
        return Ok(Report::Skipped(
            "the advisory database cannot be reached from here".to_owned(),
        ));
    }
    bail!("an advisory without an exception in deny.toml\n{}", ran.text().trim())
}

fn run_deny(variables: &Variables, checks: &[&str]) -> Result<Ran> {
    let tool: Tool =
        Tool::new(find(variables, DENY_VARIABLE)?).args(["--all-features", "check", "--hide-inclusion-graph"]);
    // It downloads the crates of all platforms.
    progress::during("cargo-deny", |_| {
        tool.args(checks)
            .dir(root())
            .timeout(std::time::Duration::from_secs(900))
            .run()
    })
}

fn run_cargo(args: &[&str]) -> Result<Report> {
    cargo::run(&format!("cargo {}", args.join(" ")), cargo::command().args(args)).map(Into::into)
}

fn run_tool(program: &str, args: &[&str], failure: &str) -> Result<Report> {
    let mut command: Command = Command::new(cargo::build(&[program])?.join(program));
    progress::during(program, |_| {
        ensure!(command.args(args).status()?.success(), "{failure}");
        Ok(Report::Passed)
    })
}
