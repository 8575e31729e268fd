//! Kubelet plugin registration without the registrar sidecar: the kubelet discovers a socket, and asks there for the plugin's information.
//!
//! The kubelet sends the socket's path as `:authority`, which the HTTP/2 library under `tonic` rejects as malformed. This module therefore
//! implements the minimum of HTTP/2 (RFC 9113) that the two calls need. Both get the same reply: the second call's reply has no fields, and
//! protobuf decoders skip unknown ones. So the compressed request headers need not be decoded.
//!
//! The kubelet (1.34) does not retry a registration that has failed, as one does while the API server is down. So the socket is then removed and
//! created again, which the kubelet takes for a new plugin. The process keeps running, because it serves the node's volumes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_listener::{Limits, Slot};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Notify;

use crate::identity::NAME;
use crate::kubelet;
use crate::protocol::registration::{PluginInfo, RegistrationStatus};

/// How long the socket is gone after a failed registration. The kubelet looks at its plugins once a second.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// The kubelet needs one connection at a time.
const LIMITS: Limits = Limits::handshakes("registration", 16, Duration::from_secs(60)).with_proven(16);

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The types of HTTP/2 frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
/// The flags of HTTP/2 frames. Bit 0 is ACK or END_STREAM, depending on the frame's type.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// HTTP/2's default maximum frame size, in bytes.
const FRAME_BYTES_MAX: usize = 1 << 14;
/// What gRPC puts before a message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// The response headers in HPACK: `:status: 200` and `content-type: application/grpc` (RFC 7541, appendix A: entries 8
/// and 31).
const HEAD: &[u8] = b"\x88\x0f\x10\x10application/grpc";
/// The response trailer `grpc-status: 0` in HPACK.
const TRAILER: &[u8] = b"\x00\x0bgrpc-status\x010";

/// Serves the registration `socket`, which tells the kubelet that this driver listens on `endpoint`. Returns only after
/// an error.
pub(crate) async fn serve(socket: &Path, endpoint: &Path) -> Result<()> {
    let info = PluginInfo {
        r#type: "CSIPlugin".to_owned(),
        name: NAME.to_owned(),
        endpoint: endpoint.display().to_string(),
        supported_versions: vec!["1.0.0".to_owned()],
    };
    let message = info.encode_to_vec();
    let clear = || {
        kubelet::prepare_socket_path(socket)
            .with_context(|| format!("cannot prepare the socket path {}", socket.display()))
    };
    clear()?;
    loop {
        let listener = UnixListener::bind(socket).with_context(|| format!("cannot listen on {}", socket.display()))?;
        answer_until_refused(listener, &message).await;
        clear()?;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn answer_until_refused(listener: UnixListener, message: &[u8]) {
    let refused: Arc<Notify> = Arc::default();
    let answering = cairn_listener::serve(listener, LIMITS, |stream, slot| {
        let (message, refused): (Vec<u8>, Arc<Notify>) = (message.to_vec(), Arc::clone(&refused));
        async move {
            if let Err(error) = converse(stream, &slot, &message, &refused).await {
                tracing::debug!(%error, "the kubelet has hung up");
            }
        }
    });
    tokio::select! {
        () = answering => {}
        () = refused.notified() => {}
    }
}

async fn converse(mut stream: UnixStream, slot: &Slot, answer: &[u8], refused: &Notify) -> io::Result<()> {
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await?;
    if preface != *PREFACE {
        return Err(io::Error::other("it does not speak HTTP/2"));
    }
    send(&mut stream, SETTINGS, 0, 0, &[]).await?;
    loop {
        let mut header = [0; 9];
        stream.read_exact(&mut header).await?;
        let [a, b, c, kind, flags, id @ ..] = header;
        let length = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
        if length > FRAME_BYTES_MAX {
            return Err(io::Error::other("a frame that is too long"));
        }
        let mut payload = vec![0; length];
        stream.read_exact(&mut payload).await?;
        match kind {
            SETTINGS if flags & ACK == 0 => send(&mut stream, SETTINGS, ACK, 0, &[]).await?,
            PING if flags & ACK == 0 => send(&mut stream, PING, ACK, 0, &payload).await?,
            GOAWAY => return Ok(()),
            DATA => {
                let _busy = slot.busy();
                note(&payload, refused);
                // A client may end the stream with an empty frame after its message.
                if flags & END_STREAM == 0 {
                    continue;
                }
                let id = u32::from_be_bytes(id);
                let mut message = vec![0; PREFIX_BYTES];
                message[1..].copy_from_slice(&u32::try_from(answer.len()).unwrap_or(0).to_be_bytes());
                message.extend(answer);
                send(&mut stream, HEADERS, END_HEADERS, id, HEAD).await?;
                send(&mut stream, DATA, 0, id, &message).await?;
                send(&mut stream, HEADERS, END_HEADERS | END_STREAM, id, TRAILER).await?;
            }
            _ => {}
        }
    }
}

/// Logs the result of a registration, and signals a failed one. The request for the plugin's information has no fields.
fn note(payload: &[u8], refused: &Notify) {
    let message = payload.get(PREFIX_BYTES..).filter(|message| !message.is_empty());
    match message.map(RegistrationStatus::decode) {
        Some(Ok(status)) if status.plugin_registered => tracing::info!("the kubelet registered this driver"),
        Some(Ok(status)) => {
            tracing::error!(error = %status.error, "the kubelet did not register this driver; retrying");
            refused.notify_one();
        }
        _ => {}
    }
}

async fn send(stream: &mut UnixStream, kind: u8, flags: u8, id: u32, payload: &[u8]) -> io::Result<()> {
    let length = u32::try_from(payload.len()).unwrap_or(0).to_be_bytes();
    let mut frame = length[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(id.to_be_bytes());
    frame.extend(payload);
    stream.write_all(&frame).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::protocol::registration::InfoRequest;
    use crate::protocol::registration::registration_client::RegistrationClient;

    #[tokio::test]
    async fn a_real_client_understands_both_answers_and_a_failed_registration_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("registry/reg.sock");
        let server = {
            let socket = socket.clone();
            tokio::spawn(async move { serve(&socket, Path::new("/var/csi.sock")).await })
        };
        let await_socket = async || {
            let appeared = async {
                while !socket.metadata().is_ok_and(|found| found.nlink() == 1) {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(120), appeared)
                .await
                .expect("a new socket");
        };
        for error in ["connection refused", ""] {
            await_socket().await;
            let address = format!("unix:{}", socket.display());
            let channel = tonic::transport::Endpoint::from_shared(address)
                .unwrap()
                .connect()
                .await;
            let mut client = RegistrationClient::new(channel.unwrap());
            let info = client.get_info(InfoRequest {}).await.unwrap().into_inner();
            assert_eq!(
                (info.r#type.as_str(), info.endpoint.as_str()),
                ("CSIPlugin", "/var/csi.sock")
            );
            // Like the kubelet, this client comes back only for a new socket.
            std::fs::hard_link(&socket, dir.path().join(format!("seen {error}"))).unwrap();
            let status = RegistrationStatus {
                plugin_registered: error.is_empty(),
                error: error.to_owned(),
            };
            client.notify_registration_status(status).await.unwrap();
        }
        server.abort();
    }
}
