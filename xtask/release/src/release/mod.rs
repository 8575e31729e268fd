//! `cargo xtask release`: all that a release consists of, from the last commit.
//!
//! Nothing of the time, the user or the paths of a build gets into it. All that it downloads is pinned, so two builds are equal to the bit if the
//! machines have the same GCC and C library.

mod arm64;
mod artifacts;
pub mod chart;
pub mod folder;
mod krew;
mod pins;
mod source;
mod toolchain;

use std::path::{PathBuf, absolute};
use std::process::Command;

use anyhow::{Result, ensure};
use cairn_support::{cargo, target_dir};
use clap::{Args, ValueEnum};
use nix::sys::stat::{Mode, umask};

use crate::push;
use folder::Folder;

/// What `cargo xtask release` takes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  cargo xtask release --version 0.2.0\n  \
    cargo xtask release --version 0.2.0 --try arm64,kubernetes\n  \
    cargo xtask release --version 0.2.0 --push registry.example.com/storage")]
pub struct Options {
    /// What the programs, the image and the chart say that they are: 1.0.0, or 1.0.0-rc.1.
    #[arg(long, value_parser = parse_version, required = false, required_unless_present = "update_pins")]
    #[arg(default_value_if("update_pins", "true", "0.0.0"))]
    version: String,
    /// Builds nothing, but pins the newest versions of the images' Debian packages.
    #[arg(long, conflicts_with_all = ["version", "push", "trials"])]
    update_pins: bool,
    /// The folder to write; an earlier release in it is replaced. [default: cairn-VERSION in the target directory]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Where to build. [default: cairn-release in the target directory]
    #[arg(long, value_name = "DIR")]
    work: Option<PathBuf>,
    /// Pushes the image to REGISTRY/cairn and the chart to REGISTRY/charts/cairn. CAIRN_REGISTRY_USER and CAIRN_REGISTRY_PASSWORD say as whom.
    #[arg(long, value_name = "REGISTRY", value_parser = parse_registry)]
    push: Option<String>,
    /// The registry that the chart names, without pushing there.
    #[arg(long, default_value = "localhost", value_parser = parse_registry, conflicts_with = "push")]
    registry: String,
    /// The URL below which the files will be, for the manifest of krew.
    #[arg(long, value_name = "URL", default_value = "https://localhost")]
    downloads: String,
    /// Builds nothing, but tests the release that is in the folder.
    #[arg(long = "try", value_delimiter = ',', conflicts_with = "push")]
    trials: Vec<Trial>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Trial {
    /// Engines and driver of the arm64 image, in a virtual machine
    Arm64,
    /// The manual's installation on a real cluster, with a registry of its own
    Kubernetes,
    /// The plugin of each platform, installed by krew
    Krew,
}

/// Writes the release, or tests the one that was written.
pub fn run(options: &Options) -> Result<()> {
    umask(Mode::from_bits_truncate(0o022));
    let place = |named: &Option<PathBuf>, name: &str| {
        absolute(
            named
                .clone()
                .unwrap_or_else(|| target_dir().join(format!("cairn-{name}"))),
        )
    };
    let folder = Folder {
        dir: place(&options.output, &options.version)?,
        version: options.version.clone(),
    };
    let work: PathBuf = place(&options.work, "release")?;
    if options.update_pins {
        return pins::update(&work);
    }
    if !options.trials.is_empty() {
        folder.verify()?;
        return options.trials.iter().try_for_each(|trial| match trial {
            Trial::Arm64 => arm64::run(&folder, &work),
            Trial::Kubernetes => try_on_kubernetes(&folder),
            Trial::Krew => krew::run(&folder),
        });
    }
    pins::check_machine()?;
    if options.push.is_some() {
        push::install()?;
    }
    folder.clear()?;
    artifacts::write(&folder, &work, options.push.as_ref().unwrap_or(&options.registry))?;
    krew::write(&folder, &options.downloads)?;
    folder.seal()?;
    println!("the release is in {}", folder.dir.display());
    if let Some(registry) = &options.push {
        push::release(&folder.dir, &folder.version, registry)?;
        println!(
            "to install it: helm install cairn oci://{registry}/charts/cairn --version {}",
            folder.version
        );
    }
    Ok(())
}

/// The tests on Kubernetes import this crate, so they are run as a program.
fn try_on_kubernetes(folder: &Folder) -> Result<()> {
    let mut command: Command = cargo::command();
    command
        .args(["xtask", "kube", "try-release"])
        .arg(&folder.dir)
        .arg(&folder.version);
    ensure!(command.status()?.success(), "the release does not work on Kubernetes");
    Ok(())
}

/// What Cargo, Helm, dpkg and a label of Kubernetes all take.
fn parse_version(text: &str) -> Result<String> {
    let (numbers, suffix): (&str, &str) = text.split_once('-').unwrap_or((text, "0"));
    let is_number = |part: &str| part.parse::<u32>().is_ok_and(|number| number.to_string() == part);
    let is_word =
        |part: &str| part.starts_with(char::is_alphabetic) && part.chars().all(|letter| letter.is_ascii_alphanumeric());
    let is_good: bool = numbers.split('.').map(is_number).eq([true; 3])
        && suffix.split('.').all(|part| is_number(part) || is_word(part));
    ensure!(is_good && text.len() <= 63, "write it as 1.0.0 or 1.0.0-rc.1");
    Ok(text.to_owned())
}

fn parse_registry(text: &str) -> Result<String> {
    let text: &str = text.trim_start_matches("oci://").trim_end_matches('/');
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .chars()
                .all(|letter| matches!(letter, 'a'..='z' | '0'..='9' | '.' | '-' | '_' | ':'))
    };
    ensure!(
        text.split('/').all(is_part),
        "write it as HOST[:PORT][/PATH], in lower case"
    );
    push::check_host(text.split('/').next().unwrap_or_default())?;
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_later_step_would_refuse_is_refused_at_once() {
        assert!(["0.2.0", "1.10.0-rc.1"].iter().all(|text| parse_version(text).is_ok()));
        for text in [
            "",
            "v1.0.0",
            "1.0",
            "1.0.0.0",
            "1.01.0",
            "1.0.0-",
            "1.0.0+a",
            "1.0.0-a/b",
        ] {
            assert!(parse_version(text).is_err(), "{text}");
        }
        assert_eq!(parse_registry("oci://a.example:5000/b/").unwrap(), "a.example:5000/b");
        assert!(
            ["", "https://a.example", "a.example/Team", "team/storage"]
                .iter()
                .all(|text| parse_registry(text).is_err())
        );
    }
}
