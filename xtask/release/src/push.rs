//! Pushes to a registry by `push.sh`, which the release workflow runs too, and validates destinations before anything is built.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, CA_CERTIFICATES, SKOPEO};
use cairn_support::root;

/// The script. Its header lists its arguments.
pub fn script() -> PathBuf {
    root().join("xtask/release/push.sh")
}

/// Installs what the script needs.
pub fn install() -> Result<()> {
    apt::ensure(&[CA_CERTIFICATES, SKOPEO])
}

/// Pushes an archive in OCI layout to `HOST/NAME:TAG`.
pub(crate) fn archive(archive: &Path, destination: &str) -> Result<()> {
    run(Command::new(script()).arg("archive").arg(archive).arg(destination))
        .with_context(|| format!("{} was written, but not pushed", archive.display()))
}

/// Pushes the image and then the chart of the release in `dir`.
pub(crate) fn release(dir: &Path, version: &str, registry: &str) -> Result<()> {
    let mut command: Command = Command::new(script());
    run(command.arg("release").arg(dir).args([version, registry]))
        .with_context(|| format!("{} was written, but not pushed", dir.display()))
}

fn run(command: &mut Command) -> Result<()> {
    ensure!(command.stdin(Stdio::null()).status()?.success(), "push.sh failed");
    Ok(())
}

/// Refuses what skopeo cannot parse, or would take for an account on Docker Hub.
pub(crate) fn check_host(host: &str) -> Result<()> {
    ensure!(
        !host.starts_with('['),
        "skopeo takes no IPv6 address: name the host, such as localhost:5000"
    );
    ensure!(
        is_word(host, ".-:") && (host == "localhost" || host.contains(['.', ':'])),
        "{host:?} is not a registry's host: it needs a domain or a port, unless it is localhost"
    );
    Ok(())
}

/// Accepts `HOST/NAME:TAG`.
pub(crate) fn parse_destination(text: &str) -> Result<String> {
    let (host, rest): (&str, &str) = text.split_once('/').unwrap_or_default();
    let (name, tag): (&str, &str) = rest.rsplit_once(':').unwrap_or_default();
    ensure!(
        name.split('/').all(|part| is_word(part, "._-")) && is_word(tag, "._-"),
        "it must have the form HOST/NAME:TAG, such as registry.example.com/storage/cairn:0.2.0"
    );
    ensure!(
        name == name.to_ascii_lowercase(),
        "the name {name:?} must be in lower case"
    );
    check_host(host)?;
    Ok(text.to_owned())
}

fn is_word(text: &str, extra: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || extra.contains(letter))
}

#[cfg(test)]
mod tests {
    use cairn_tests::Tool;

    use super::*;

    #[test]
    fn a_destination_has_three_parts() {
        for good in [
            "registry.example.com:5000/storage/cairn:0.2.0",
            "localhost/cairn:1",
            "host:5000/cairn:V1",
        ] {
            assert_eq!(parse_destination(good).unwrap(), good);
        }
        for wrong in [
            "",
            "cairn",
            "cairn:1",
            "a.b/cairn",
            "a.b/:1",
            "a.b/Cairn:1",
            "a.b/a b:1",
            "a.b/cairn:",
            "a.b//c:1",
            "/cairn:1",
        ] {
            assert!(parse_destination(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_host_that_skopeo_would_misread_is_refused() {
        for (wrong, message) in [
            ("storage/cairn:1", "a domain or a port"),
            ("[::1]:5000/cairn:1", "IPv6"),
        ] {
            assert!(
                parse_destination(wrong).unwrap_err().to_string().contains(message),
                "{wrong}"
            );
        }
    }

    #[test]
    fn only_this_machine_is_trusted_without_tls() {
        let code = |host: &str| Tool::new(script()).args(["is_local", host]).run().unwrap().code;
        for host in ["localhost", "localhost:5000", "127.0.0.1:80", "[::1]:5000"] {
            assert_eq!(code(host), Some(0), "{host}");
        }
        for host in [
            "example.com",
            "localhost.example.com",
            "10.0.0.1",
            "127.0.0.1.example.com",
        ] {
            assert_eq!(code(host), Some(1), "{host}");
        }
    }
}
