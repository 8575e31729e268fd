//! Runs commands on a real node. Each connection to its [`PORT`] is a shell; only the cluster's own network leads there.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::cluster::plan::Node;

pub(super) const PORT: u16 = 2000;
const CONNECT_LIMIT: Duration = Duration::from_secs(10);

/// How a command ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) code: i32,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: Vec<u8>,
}

/// Runs a program with its arguments, and without input.
pub(crate) fn run(cluster: &Cluster, node: &Node, command: &[String]) -> Result<Ended> {
    let address: SocketAddr = SocketAddr::new(node.address().parse()?, PORT);
    let mut stream: TcpStream = cluster.within(|| {
        TcpStream::connect_timeout(&address, CONNECT_LIMIT).with_context(|| format!("{} does not answer", node.name()))
    })?;
    stream.write_all(script(command).as_bytes())?;
    let mut reply: Vec<u8> = Vec::new();
    stream.read_to_end(&mut reply)?;
    parse(&reply).context("the command was cut off")
}

/// Its output is the command's, a NUL, the exit code, a NUL, and the command's errors.
fn script(command: &[String]) -> String {
    let words: Vec<String> = command
        .iter()
        .map(|word| format!("'{}'", word.replace('\'', r"'\''")))
        .collect();
    format!(
        "exec 3>&1; errors=$({} </dev/null 2>&1 >&3 3>&-); printf '\\0%s\\0%s' $? \"$errors\"; exit\n",
        words.join(" ")
    )
}

fn parse(reply: &[u8]) -> Option<Ended> {
    let mut parts = reply.rsplitn(3, |byte| *byte == 0);
    Some(Ended {
        stderr: parts.next()?.to_vec(),
        code: std::str::from_utf8(parts.next()?).ok()?.parse().ok()?,
        stdout: parts.next()?.to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Output};

    use super::*;

    #[test]
    fn arguments_both_outputs_and_the_exit_code_arrive_unchanged() {
        let command: [&str; 4] = [
            "sh",
            "-c",
            r#"printf '%s\0' "$0"; echo failed >&2; exit 3"#,
            "it's $HOME",
        ];
        let script: String = script(&command.map(str::to_owned));
        let reply: Output = Command::new("sh").args(["-c", &script]).output().unwrap();
        let expected: Ended = Ended {
            code: 3,
            stdout: b"it's $HOME\0".to_vec(),
            stderr: b"failed".to_vec(),
        };
        assert_eq!(parse(&reply.stdout), Some(expected));
        assert_eq!(parse(b"half of the output"), None);
    }
}
