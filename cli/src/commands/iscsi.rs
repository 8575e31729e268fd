//! `cairn volume export --iscsi` and `cairn volume unexport`.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use cairn_api::control::{ChapCredential, ExportVolumeRequest, IscsiTarget};
use serde::Deserialize;

use crate::args::ExportArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::views::IscsiView;

const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChapFile {
    user: String,
    secret: String,
    mutual_user: Option<String>,
    mutual_secret: Option<String>,
}

/// Reads the initiators' CHAP credential, and the target's for mutual CHAP. Errors never quote the file's secrets.
fn read_chap(path: &Path) -> Result<(ChapCredential, Option<ChapCredential>), CliError> {
    let refuse = |reason: &dyn std::fmt::Display| {
        CliError::failed(
            format!("cannot use the CHAP file {}: {reason}", path.display()),
            "save it as UTF-8, with the lines user = \"NAME\" and secret = \"SECRET\", and optionally mutual_user and mutual_secret",
        )
    };
    let mut text: String = String::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
    if read.map_err(|error| refuse(&error))? as u64 > FILE_BYTES_MAX {
        return Err(refuse(&"it is longer than 64 KiB"));
    }
    let file: ChapFile = toml::from_str(&text).map_err(|error| {
        let before: &str = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        refuse(&format!(
            "line {} is wrong, or a key is missing",
            before.matches('\n').count() + 1
        ))
    })?;
    let mutual: Option<ChapCredential> = match (file.mutual_user, file.mutual_secret) {
        (Some(user), Some(secret)) => Some(ChapCredential { user, secret }),
        (None, None) => None,
        _ => return Err(refuse(&"it has only one of mutual_user and mutual_secret")),
    };
    Ok((
        ChapCredential {
            user: file.user,
            secret: file.secret,
        },
        mutual,
    ))
}

/// `cairn volume export --iscsi`.
pub(crate) async fn export(context: &Context, args: &ExportArgs) -> Result<(), CliError> {
    let (chap, mutual_chap) = args.chap_file.as_deref().map(read_chap).transpose()?.unzip();
    let request: ExportVolumeRequest = ExportVolumeRequest {
        name: args.name.clone(),
        remove: false,
        initiators: args.initiator.clone(),
        chap,
        mutual_chap: mutual_chap.flatten(),
        multipath: args.multipath,
        keep: true,
        ignore_sector_size: args.ignore_sector_size,
    };
    send(context, "export", &request).await
}

/// `cairn volume unexport`.
pub(crate) async fn unexport(context: &Context, name: &str) -> Result<(), CliError> {
    let request: ExportVolumeRequest = ExportVolumeRequest {
        name: name.to_owned(),
        remove: true,
        ..ExportVolumeRequest::default()
    };
    send(context, "unexport", &request).await
}

async fn send(context: &Context, verb: &str, request: &ExportVolumeRequest) -> Result<(), CliError> {
    let target: IscsiTarget = context
        .call(&format!("cannot {verb} volume '{}'", request.name), async |client| {
            client.export_volume(request.clone()).await
        })
        .await?;
    context.output.show(&IscsiView::new(&request.name, target))
}
