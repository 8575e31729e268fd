//! The order of a push: each blob that the registry does not have yet, then the manifest, which makes the image visible at once.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use hyper::header::LOCATION;
use hyper::{Method, Uri};
use serde_json::Value;

use crate::access::Account;
use crate::archive::{Archive, Descriptor, descriptor, descriptors};
use crate::client::{Answer, Client, Content};
use crate::destination::Destination;

/// Pushes the image in `archive` and returns its digest. `tell` hears what is done.
pub async fn push(
    archive: &Path,
    destination: &Destination,
    account: Option<Account>,
    tell: impl Fn(&str),
) -> Result<String> {
    let archive = Archive::open(archive)?;
    let image = archive.manifest()?;
    let top: Value = serde_json::from_slice(&archive.blob(&image.digest)?)?;
    let parts: Vec<Descriptor> = top.get("manifests").map(descriptors).transpose()?.unwrap_or_default();
    let mut client = Client::new(&destination.url(""), account)?;
    // The images of an index have no name but their digest.
    for (part, name) in parts
        .iter()
        .map(|part| (part, part.digest.as_str()))
        .chain([(&image, destination.tag())])
    {
        let bytes: Vec<u8> = archive.blob(&part.digest)?;
        let manifest: Value = serde_json::from_slice(&bytes)?;
        if let Some(config) = manifest.get("config") {
            for blob in descriptors(&manifest["layers"])?
                .into_iter()
                .chain([descriptor(config)?])
            {
                push_blob(&mut client, &archive, destination, &blob, &tell).await?;
            }
        }
        let content = Content::Bytes {
            media_type: &part.media_type,
            bytes: &bytes,
        };
        expect(
            client
                .ask(Method::PUT, &destination.url(&format!("manifests/{name}")), content)
                .await?,
            201,
            "the manifest",
        )?;
    }
    Ok(image.digest)
}

async fn push_blob(
    client: &mut Client,
    archive: &Archive,
    destination: &Destination,
    blob: &Descriptor,
    tell: &impl Fn(&str),
) -> Result<()> {
    let digest = &blob.digest;
    let present = client
        .ask(
            Method::HEAD,
            &destination.url(&format!("blobs/{digest}")),
            Content::None,
        )
        .await?;
    if present.parts.status == 200 {
        tell(&format!("{digest} is there"));
        return Ok(());
    }
    let start = destination.url("blobs/uploads/");
    let begun = expect(client.ask(Method::POST, &start, Content::None).await?, 202, "an upload")?;
    let location = begun.parts.headers.get(LOCATION).and_then(|value| value.to_str().ok());
    let location = location.context("the registry does not say where to upload to")?;
    let (reader, size) = archive.reader(digest)?;
    tell(&format!("{digest}: {} MiB", size >> 20));
    let address = upload_address(&start, location, digest)?;
    expect(client.upload(&address, reader, size).await?, 201, "a blob")?;
    Ok(())
}

/// The place of an upload may be told without a host, and may have a query already.
fn upload_address(start: &str, location: &str, digest: &str) -> Result<String> {
    let start: Uri = start.parse()?;
    let place = if location.starts_with('/') {
        let host = start.authority().context("an address without a host")?;
        format!("{}://{host}{location}", start.scheme_str().unwrap_or("https"))
    } else {
        location.to_owned()
    };
    let mark = if place.contains('?') { '&' } else { '?' };
    Ok(format!("{place}{mark}digest={digest}"))
}

fn expect(answer: Answer, status: u16, what: &str) -> Result<Answer> {
    ensure!(
        answer.parts.status == status,
        "the registry refuses {what}: {} {}",
        answer.parts.status,
        answer.text.trim()
    );
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::upload_address;

    #[test]
    fn an_upload_goes_where_the_registry_says() {
        let start = "http://localhost:5000/v2/a/blobs/uploads/";
        let address = |location| upload_address(start, location, "sha256:1").unwrap();
        assert_eq!(address("/up/7"), "http://localhost:5000/up/7?digest=sha256:1");
        assert_eq!(address("https://b/up?state=x"), "https://b/up?state=x&digest=sha256:1");
    }
}
