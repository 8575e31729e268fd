//! The protocol between the driver and a keeper: one line of JSON each way, over a Unix socket in the volume's directory.
//!
//! The driver binds the socket and passes it as the keeper's standard input, as in socket activation. So a keeper never runs without a
//! listening socket; if it did, a driver could take it for dead and start a second one.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The name of the keeper's socket in the volume's directory.
const SOCKET: &str = "keeper.sock";
/// How long either side waits for the other. Both are on the same machine, and no question waits for an engine.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A request from the driver to a keeper.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Report the keeper's status.
    Status,
    /// Resize the device to this many bytes.
    Grow(u64),
    /// Remove the device, and exit.
    End,
}

/// The state of a keeper's connection to the engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    /// The keeper has no connection, and I/O waits.
    Connecting,
    Serving,
    /// This node has lost its attachment, and all I/O fails.
    Fenced,
}

/// A keeper's reply. The keeper may be of another release than the driver, so both tolerate unknown and missing fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) pid: u32,
    /// The block device's path. Empty while there is none.
    pub(crate) device: String,
    pub(crate) size_bytes: u64,
    pub(crate) state: State,
    /// The generation of the keeper's current attachment.
    pub(crate) generation: u64,
    /// Why the request or the connection has failed. Empty if nothing has.
    pub(crate) problem: String,
    /// Whether `problem` is transient, so that a retry may succeed.
    #[serde(default)]
    pub(crate) is_passing: bool,
}

/// Binds the keeper's socket in `dir`.
pub(crate) fn listen(dir: &Path) -> io::Result<UnixListener> {
    let (_open, path) = short(dir)?;
    // A killed keeper may have left its socket file.
    let _ = std::fs::remove_file(&path);
    UnixListener::bind(path)
}

/// Connects to the socket in `dir`.
pub(crate) fn connect(dir: &Path) -> io::Result<UnixStream> {
    let (_open, path) = short(dir)?;
    UnixStream::connect(path)
}

/// The socket that this keeper was started with.
pub(crate) fn inherited() -> io::Result<UnixListener> {
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.local_addr().map(|_| listener)
}

/// Answers the driver's requests, until it has confirmed a [`Question::End`].
pub(super) fn serve(listener: &UnixListener, answer: impl Fn(Question) -> Status) {
    for stream in listener.incoming().flatten() {
        // A malformed or incomplete request gets no reply.
        let Ok(question) = receive::<Question>(&stream) else {
            continue;
        };
        let status: Status = answer(question);
        let _ = send(&stream, &status);
        if question == Question::End && status.problem.is_empty() {
            return;
        }
    }
}

fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

/// Whether an error of [`ask`] proves that no keeper runs. Other errors prove nothing: the keeper may be slow, stopped,
/// or of a release whose reply cannot be parsed.
pub(crate) fn has_ended(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// Sends a request to the keeper of the volume whose directory is `dir`. [`has_ended`] interprets its errors.
pub(crate) fn ask(dir: &Path, question: Question) -> io::Result<Status> {
    let stream: UnixStream = connect(dir)?;
    send(&stream, &question)?;
    receive(&stream)
}

fn send(mut stream: &UnixStream, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line)
}

/// A short path of the socket, through the returned descriptor of `dir`. A socket's path has at most 107 bytes, and the
/// kubelet's directory may have more.
fn short(dir: &Path) -> io::Result<(File, PathBuf)> {
    let open = File::open(dir)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}/{SOCKET}", open.as_raw_fd()));
    Ok((open, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_are_answered_however_long_the_folder_s_name_is() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("x".repeat(200));
        std::fs::create_dir(&dir).unwrap();
        assert!(has_ended(&ask(&dir, Question::Status).unwrap_err()));
        let listener = listen(&dir).unwrap();
        let status = |question| Status {
            pid: 1,
            device: "/dev/loop7".to_owned(),
            size_bytes: if question == Question::Grow(5) { 5 } else { 4 },
            state: State::Serving,
            generation: 9,
            problem: String::new(),
            is_passing: false,
        };
        let serving = std::thread::spawn(move || serve(&listener, status));
        assert_eq!(ask(&dir, Question::Status).unwrap().size_bytes, 4);
        assert_eq!(ask(&dir, Question::Grow(5)).unwrap(), status(Question::Grow(5)));
        // The process ends when that returns, so the answer has to be out by then.
        assert_eq!(ask(&dir, Question::End).unwrap(), status(Question::End));
        serving.join().unwrap();
    }

    #[test]
    fn only_a_keeper_that_is_not_there_counts_as_none() {
        let dir = tempfile::tempdir().unwrap();
        let listener = listen(dir.path()).unwrap();
        // One that ends, or is killed, while it is asked.
        let asked = std::thread::scope(|scope| {
            let asked = scope.spawn(|| ask(dir.path(), Question::Status));
            drop(listener.accept().unwrap());
            asked.join().unwrap()
        });
        assert!(!has_ended(&asked.unwrap_err()));
        drop(listener);
        assert!(has_ended(&ask(dir.path(), Question::Status).unwrap_err()));
    }

    #[test]
    fn a_keeper_of_another_release_is_understood() {
        let older = r#"{"pid":1,"device":"/dev/nbd0","size_bytes":4,"state":"Serving","generation":9,"problem":""}"#;
        let newer = older.replace('}', r#","is_passing":false,"mood":"good"}"#);
        assert_eq!(
            serde_json::from_str::<Status>(older).unwrap(),
            serde_json::from_str::<Status>(&newer).unwrap()
        );
    }
}
