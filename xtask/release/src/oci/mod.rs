//! Container images written without a container engine: an archive in OCI layout, the same to the bit for the same contents.
//!
//! Layers for this machine are not compressed (those of a release are: [`Layout`]). The digest of a layer is then both its name as a blob and what the image's configuration lists.

mod digest;
mod layer;
mod layout;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use digest::Digesting;
pub use layer::Layer;
pub use layout::Layout;

/// What runs where an image does not say it otherwise.
const PATH: &str = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

/// An image about to be written.
#[derive(Debug, Default)]
pub struct Image {
    /// Its full names, each with registry and tag, as pods name it.
    pub names: Vec<String>,
    /// What a container runs unless told otherwise.
    pub entrypoint: Vec<String>,
    /// Facts for people and tools, by OCI's names for them.
    pub labels: Vec<(&'static str, String)>,
    /// Its files; a later layer covers the earlier ones.
    pub layers: Vec<Layer>,
}

/// Something with a digest in an archive.
#[derive(Debug)]
struct Blob {
    digest: String,
    size: u64,
}

impl Blob {
    fn descriptor(&self, media_type: &str) -> Value {
        json!({"mediaType": media_type, "digest": format!("sha256:{}", self.digest), "size": self.size})
    }
}

impl Image {
    /// Writes the archive and returns the manifest's digest, `sha256:...`. Each layer is read twice, first for its digest,
    /// so that no temporary files are needed.
    pub fn write(&self, output: &Path) -> Result<String> {
        let layers = self.layers.iter().map(Layer::blob).collect::<Result<Vec<_>>>()?;
        let config = serde_json::to_vec(&self.config(&layers, architecture()))?;
        let config_blob = digest::of(&config);
        let manifest = serde_json::to_vec(&json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": config_blob.descriptor(CONFIG_TYPE),
            "layers": layers.iter().map(|layer| layer.descriptor(LAYER_TYPE)).collect::<Vec<_>>(),
        }))?;
        let manifest_blob = digest::of(&manifest);

        let file = File::create(output).with_context(|| format!("cannot write {}", output.display()))?;
        let mut out = BufWriter::with_capacity(1 << 20, file);
        append(&mut out, "oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)?;
        append(
            &mut out,
            "index.json",
            &serde_json::to_vec(&self.index(&manifest_blob))?,
        )?;
        append(&mut out, &path_of(&manifest_blob), &manifest)?;
        append(&mut out, &path_of(&config_blob), &config)?;
        for (layer, blob) in self.layers.iter().zip(&layers) {
            begin(&mut out, &path_of(blob), blob.size)?;
            let mut checked = Digesting::new(&mut out);
            layer.write(&mut checked)?;
            let written = checked.finish();
            ensure!(
                written.digest == blob.digest,
                "a file changed while the image was written; start again"
            );
            pad(&mut out, blob.size)?;
        }
        // Two empty blocks end an archive.
        out.write_all(&[0; 1024])?;
        out.into_inner()?.sync_all()?;
        Ok(format!("sha256:{}", manifest_blob.digest))
    }

    fn config(&self, layers: &[Blob], architecture: &str) -> Value {
        let labels: serde_json::Map<_, _> = self
            .labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), json!(value)))
            .collect();
        json!({
            "created": "1970-01-01T00:00:00Z",
            "architecture": architecture,
            "os": "linux",
            "config": {"Entrypoint": self.entrypoint, "Env": [PATH], "Labels": labels},
            "rootfs": {
                "type": "layers",
                "diff_ids": layers.iter().map(|layer| format!("sha256:{}", layer.digest)).collect::<Vec<_>>(),
            },
        })
    }

    /// One entry a name: containerd takes the full name from its own annotation, other tools the tag from OCI's.
    fn index(&self, manifest: &Blob) -> Value {
        let entries: Vec<Value> = self
            .names
            .iter()
            .map(|name| {
                let mut entry = manifest.descriptor(MANIFEST_TYPE);
                entry["platform"] = json!({"architecture": architecture(), "os": "linux"});
                let tag = name.rsplit_once(':').map_or("latest", |(_, tag)| tag);
                entry["annotations"] =
                    json!({"io.containerd.image.name": name, "org.opencontainers.image.ref.name": tag});
                entry
            })
            .collect();
        json!({"schemaVersion": 2, "manifests": entries})
    }
}

/// This machine's architecture by the name that images use.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn path_of(blob: &Blob) -> String {
    format!("blobs/sha256/{}", blob.digest)
}

fn append(out: &mut impl Write, path: &str, data: &[u8]) -> Result<()> {
    begin(out, path, data.len() as u64)?;
    out.write_all(data)?;
    pad(out, data.len() as u64)
}

/// Writes the header of a file that follows.
fn begin(out: &mut impl Write, path: &str, size: u64) -> Result<()> {
    let mut header = layer::header(tar::EntryType::Regular, 0o644);
    header.set_path(path)?;
    header.set_size(size);
    header.set_cksum();
    Ok(out.write_all(header.as_bytes())?)
}

/// A file ends at a full block.
fn pad(out: &mut impl Write, size: u64) -> Result<()> {
    let zeros: usize = usize::try_from(size.next_multiple_of(512) - size)?;
    Ok(out.write_all(&[0; 512][..zeros])?)
}

#[cfg(test)]
mod tests;
