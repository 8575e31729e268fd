//! Lists a bucket, page by page: its objects, or their versions.

use cairn_backup_core::store::Object;
use cairn_backup_core::{Error, Result};
use hyper::Method;
use roxmltree::Node;

use super::client::{Call, Client};
use super::provider::Provider;
use super::reply::{Reply, child, text, unix_s};

/// An object, or one version of it. The versions of a key are listed consecutively, newest first.
pub(super) struct Entry {
    pub(super) object: Object,
    pub(super) version: Option<String>,
    pub(super) is_delete_marker: bool,
}

pub(super) struct Listing<'a> {
    client: &'a Client,
    next: Option<Call>,
}

impl<'a> Listing<'a> {
    pub(super) fn new(client: &'a Client, prefix: &str, with_versions: bool) -> Self {
        let call = Call::new(Method::GET, None).with("prefix", &format!("{}{prefix}", client.bucket.prefix));
        Self {
            client,
            next: Some(if client.bucket.provider == Provider::Azure {
                call.with("restype", "container").with("comp", "list")
            } else if with_versions {
                call.with("versions", "")
            } else {
                call.with("list-type", "2")
            }),
        }
    }

    pub(super) async fn page(&mut self) -> Result<Option<Vec<Entry>>> {
        let Some(call) = self.next.take() else { return Ok(None) };
        let reply: Reply = self
            .client
            .ask(&call)
            .await?
            .accepted(&self.client.bucket, "list objects")?;
        // An unparsable response must not be taken for an empty listing.
        let entries: Option<Vec<Entry>> = match self.client.bucket.provider {
            Provider::Azure => self.read_blobs(&reply, call),
            Provider::S3 | Provider::Google => self.read(&reply, call),
        };
        entries.map(Some).ok_or_else(|| {
            Error::Failed(format!(
                "{} answers with something that is not a list of objects: see that the URL is that of {}",
                self.client.bucket,
                self.client.bucket.provider.api()
            ))
        })
    }

    /// Parses a page of an Azure listing. A page may be empty and yet not the last.
    fn read_blobs(&mut self, reply: &Reply, call: Call) -> Option<Vec<Entry>> {
        let document = reply.document()?;
        let root: Node<'_, '_> = document.root_element();
        if let Some(marker) = text(root, "NextMarker") {
            let is_new: bool = call.query.get("marker").is_none_or(|last| last != marker);
            self.next = Some(is_new.then(|| call.with("marker", marker))?);
        }
        let mut entries: Vec<Entry> = Vec::new();
        for blob in child(root, "Blobs")?
            .children()
            .filter(|node| node.has_tag_name("Blob"))
        {
            let properties: Node<'_, '_> = child(blob, "Properties")?;
            // An account with a hierarchical namespace lists its folders too.
            if text(properties, "ResourceType") == Some("directory") {
                continue;
            }
            entries.push(Entry {
                object: Object {
                    key: text(blob, "Name")?.strip_prefix(&self.client.bucket.prefix)?.to_owned(),
                    bytes: text(properties, "Content-Length")?.parse().ok()?,
                    written_unix_s: unix_s(text(properties, "Last-Modified")?)?,
                    is_archived: text(properties, "AccessTier") == Some("Archive"),
                },
                version: None,
                is_delete_marker: false,
            });
        }
        Some(entries)
    }

    fn read(&mut self, reply: &Reply, mut call: Call) -> Option<Vec<Entry>> {
        let document = reply.document()?;
        let root: Node<'_, '_> = document.root_element();
        if text(root, "IsTruncated")?.parse().ok()? {
            let before = call.query.clone();
            for (told, asked) in [
                ("NextContinuationToken", "continuation-token"),
                ("NextKeyMarker", "key-marker"),
                ("NextVersionIdMarker", "version-id-marker"),
            ] {
                call.query.remove(asked);
                call.query
                    .extend(text(root, told).map(|marker| (asked, marker.to_owned())));
            }
            self.next = Some((call.query != before).then_some(call)?);
        }
        let entry = |node: Node<'_, '_>| {
            let is_delete_marker: bool = node.has_tag_name("DeleteMarker");
            let object = Object {
                key: text(node, "Key")?.strip_prefix(&self.client.bucket.prefix)?.to_owned(),
                bytes: if is_delete_marker {
                    0
                } else {
                    text(node, "Size")?.parse().ok()?
                },
                written_unix_s: unix_s(text(node, "LastModified")?)?,
                is_archived: matches!(text(node, "StorageClass"), Some("GLACIER" | "DEEP_ARCHIVE")),
            };
            Some(Entry {
                object,
                version: text(node, "VersionId").map(str::to_owned),
                is_delete_marker,
            })
        };
        root.children()
            .filter(|node| ["Contents", "Version", "DeleteMarker"].contains(&node.tag_name().name()))
            .map(entry)
            .collect()
    }
}
