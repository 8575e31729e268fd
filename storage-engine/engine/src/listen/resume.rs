//! Resumes the NBD connections that the [relay](crate::relay) hands back after the engine has restarted.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_api::block::DeviceInfo;
use cairn_nbd::Session;

use super::exports::{Lookups, Refusal, ServeError, Source};
use super::sessions::Sessions;
use crate::relay::transfer::{self, Connection, Inbox};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

#[derive(Debug, thiserror::Error)]
enum ResumeError {
    #[error("{0}: it is inside a request")]
    InsideRequest(String),
    #[error("{0}: {1:?}")]
    Refused(String, Refusal),
    #[error(transparent)]
    Serve(#[from] ServeError),
}

/// Accepts connections from the relay until it is dropped. If its socket cannot be bound, the engine runs without it.
pub(super) async fn serve(engine: Arc<Engine>, sessions: Arc<Sessions>, nbd_socket: PathBuf) {
    let mut inbox: Inbox = match Inbox::open(transfer::of_engine(&nbd_socket)) {
        Ok(inbox) => inbox,
        Err(problem) => return tracing::warn!(problem = problem.to_string(), "a relay cannot give connections back"),
    };
    loop {
        let (connection, engine) = (inbox.next().await, Arc::clone(&engine));
        let counted: Arc<()> = sessions.resume(&connection.route.export);
        spawn_boxed(async move {
            if let Err(problem) = resume(&engine, connection, counted).await {
                tracing::warn!(
                    problem = problem.to_string(),
                    "a connection that the relay gave back is closed"
                );
            }
        });
    }
}

/// Looks the export up as for a new client, so that one that has lost its attachment meanwhile does not get it back.
async fn resume(engine: &Arc<Engine>, connection: Connection, counted: Arc<()>) -> Result<(), ResumeError> {
    let export: &str = &connection.route.export;
    if !connection.unread.is_empty() {
        return Err(ResumeError::InsideRequest(export.to_owned()));
    }
    let mut lookups = Lookups::new(engine, Source::Socket);
    let info: DeviceInfo = lookups
        .lookup(export)
        .await
        .map_err(|refusal| ResumeError::Refused(export.to_owned(), refusal))?;
    let session = Session::resumed(info.clone(), connection.route.agreement);
    Ok(lookups.serve(connection.socket.into(), session, info, Some(counted))?)
}
