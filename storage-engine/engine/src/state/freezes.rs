//! The open connections to this node's CSI plugin, each of which keeps a filesystem frozen.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use cairn_api::freeze::{self, ANSWER_TIME_MAX, DONE, FREEZE_TIME_MAX};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use crate::mutex::locked;
use crate::tasks::spawn_boxed;

/// A volume's name and the token of the attempt.
pub(crate) type Key = (String, u64);
type Connection = BufReader<UnixStream>;

#[derive(Debug, Default, Clone)]
pub(crate) struct Freezes(Arc<Mutex<BTreeMap<Key, Connection>>>);

impl Freezes {
    pub(crate) async fn freeze(&self, nbd_socket: &Path, key: Key) -> io::Result<()> {
        let stream: UnixStream = UnixStream::connect(freeze::socket(nbd_socket)).await.map_err(|error| {
            io::Error::other(format!(
                "its CSI node plugin is down, or has freezing disabled ({error})"
            ))
        })?;
        let mut connection: Connection = BufReader::new(stream);
        connection.write_all(format!("{}\n", key.0).as_bytes()).await?;
        answer(&mut connection).await?;
        locked(&self.0).insert(key.clone(), connection);
        let freezes: Self = self.clone();
        spawn_boxed(async move {
            sleep(FREEZE_TIME_MAX).await;
            locked(&freezes.0).remove(&key);
        });
        Ok(())
    }

    /// Succeeds only if the filesystem was frozen until now.
    pub(crate) async fn thaw(&self, key: &Key) -> io::Result<()> {
        let mut connection: Connection = locked(&self.0)
            .remove(key)
            .ok_or_else(|| io::Error::other("the freeze has expired"))?;
        connection.shutdown().await?;
        answer(&mut connection).await
    }
}

async fn answer(connection: &mut Connection) -> io::Result<()> {
    let mut line = String::new();
    timeout(ANSWER_TIME_MAX, connection.read_line(&mut line))
        .await
        .map_err(|_| io::Error::other(format!("the filesystem was not flushed within {ANSWER_TIME_MAX:?}")))??;
    match line.trim_end() {
        DONE => Ok(()),
        "" => Err(io::Error::other("its CSI node plugin closed the connection")),
        reason => Err(io::Error::other(reason)),
    }
}
