//! `cairn preflight`: checks the requirements for running Cairn, and names a remedy for each problem.

mod features;
mod kubernetes;
#[cfg(target_os = "linux")]
mod machine;
#[cfg(target_os = "linux")]
mod network;

use crate::args::{GlobalArgs, PreflightArgs};
use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::Kubectl;
use crate::kubernetes::plugin;
use crate::output::Output;
use crate::views::{Check, PreflightView, Verdict};

pub(crate) fn run(global: &GlobalArgs, args: &PreflightArgs) -> Result<(), CliError> {
    let checks: Vec<Check> = match &args.image {
        Some(image) => kubernetes::checks(
            &Kubectl::new(global).pinned().in_namespace(&args.namespace),
            args,
            image,
        )?,
        None if plugin::is_active() => {
            return Err(CliError::new(
                Kind::Usage,
                "the checks run in Cairn's image, and none is named",
                concat!("add --image REGISTRY/cairn:", env!("CARGO_PKG_VERSION")),
            ));
        }
        #[cfg(target_os = "linux")]
        None => [
            machine::checks(args.kubelet_dir.as_deref()),
            network::checks(args, global.timeout)?,
        ]
        .concat(),
        #[cfg(not(target_os = "linux"))]
        None => return Err(crate::error::needs_linux()),
    };
    let (failed, all): (usize, usize) = (
        checks.iter().filter(|check| check.result == Verdict::Failed).count(),
        checks.len(),
    );
    Output(global.output).show_line(&PreflightView { checks })?;
    if failed > 0 {
        return Err(CliError::failed(format!("{failed} of {all} checks failed"), ""));
    }
    Ok(())
}

/// Parses the major and minor version from `6.1.0-amd64` or `v1.36.7+k3s1`.
fn version(text: &str) -> (u32, u32) {
    let mut numbers = text
        .split(|letter: char| !letter.is_ascii_digit())
        .filter_map(|digits| digits.parse().ok());
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}
