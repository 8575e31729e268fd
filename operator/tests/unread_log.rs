//! The operator exits after a fatal error while nobody reads its standard error.

use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

#[tokio::test]
async fn a_fatal_error_ends_it() {
    let (_reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write_all(b"\n").is_ok() {}
    writer.set_nonblocking(false).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_cairn-operator"));
    command.arg("definitions").arg(file.path().join("crds"));
    let exited = command.stderr(OwnedFd::from(writer)).kill_on_drop(true).status();
    let status = tokio::time::timeout(Duration::from_secs(120), exited).await.unwrap();
    assert_eq!(status.unwrap().code(), Some(1));
}
