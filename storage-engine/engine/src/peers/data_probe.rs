//! Both ends of the probe of a data port that is on a network of its own.
//!
//! A connection alone proves little: it also succeeds across an MTU mismatch, and with another engine that has the same address. So
//! the prober sends the id of the node that it means, padded beyond a jumbo frame, and only that node echoes it.

use std::io::{self, ErrorKind};

use cairn_api::ids::NodeId;
use cairn_catalogue::NodeRecord;
use cairn_catalogue::vote::ROUND;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Marks a probe. Neither a peer's hello nor a TLS handshake begins with this byte.
pub(crate) const FIRST_BYTE: u8 = b'?';
const BYTES: usize = 10 << 10;

fn message(node: NodeId) -> Vec<u8> {
    let mut bytes: Vec<u8> = [&[FIRST_BYTE], node.to_bytes().as_slice()].concat();
    bytes.resize(BYTES, 0);
    bytes
}

/// Whether the node's data port answers within one round of the failure detector. A connection that a stopping engine
/// closes counts as success. A refused one does not: it may come from a firewall, since an engine listens for as long
/// as its control API answers.
pub(crate) async fn reaches(node: &NodeRecord) -> bool {
    let [control, data]: [Option<&str>; 2] =
        [&node.control_address, &node.data_address].map(|address| Some(address.rsplit_once(':')?.0));
    if control == data {
        return true;
    }
    let exchange = async {
        let (mut stream, mut bytes): (TcpStream, Vec<u8>) =
            (cairn_tls::dial(&node.data_address).await?, message(node.id));
        stream.write_all(&bytes).await?;
        stream.read_exact(&mut bytes).await
    };
    let is_closed = |error: io::Error| {
        matches!(
            error.kind(),
            ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof
        )
    };
    tokio::time::timeout(ROUND, exchange)
        .await
        .is_ok_and(|echoed| echoed.err().is_none_or(is_closed))
}

/// Echoes a probe for this node, and lets one for another time out.
pub(crate) async fn answer(own: NodeId, mut stream: TcpStream) -> io::Result<()> {
    let mut bytes: Vec<u8> = vec![0; BYTES];
    stream.read_exact(&mut bytes).await?;
    if bytes == message(own) {
        return stream.write_all(&bytes).await;
    }
    let _closed: io::Result<u8> = stream.read_u8().await;
    Err(io::Error::other("it probes for another node at this address"))
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::record;
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_refused_connection_is_a_failed_probe() {
        let socket: TcpSocket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let node = NodeRecord {
            control_address: "control.invalid:1".to_owned(),
            data_address: socket.local_addr().unwrap().to_string(),
            ..record(1)
        };
        assert!(!reaches(&node).await);
        let listener = socket.listen(1).unwrap();
        let id: NodeId = node.id;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = answer(id, stream).await;
            }
        });
        let mut rounds: u32 = 0;
        while !reaches(&node).await {
            rounds += 1;
            assert!(rounds < 30, "a port that answers is not reached");
        }
    }
}
