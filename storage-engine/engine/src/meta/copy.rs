//! How an engine outside the meta group stores its copy of the catalogue: whole, followed by deltas until they outweigh it.
//!
//! Each delta names the revision that it is for, so whatever is read is the catalogue of some revision. Earlier releases read only
//! the whole one, which has the present meta group and its addresses: enough to fetch the rest. An engine that stops rewrites it.

use std::sync::Arc;

use cairn_catalogue::{Catalogue, codec, journal};

const KEY_WHOLE: &[u8] = b"cluster";
const KEY_DELTA: &[u8] = b"delta";

/// The copy that was written last, and how many bytes of deltas may still follow it before a full rewrite.
#[derive(Default, Debug)]
pub(super) struct CopyWriter(Option<(Arc<Catalogue>, usize)>);

impl CopyWriter {
    pub(super) fn write(&mut self, tree: &sled::Tree, copy: &Arc<Catalogue>) -> sled::Result<()> {
        let members = |catalogue: &Catalogue| {
            let cluster = catalogue.cluster.as_ref()?;
            let nodes = cluster
                .members
                .iter()
                .filter_map(|member| catalogue.nodes.get(&member.node));
            let addresses: Vec<String> = nodes
                .flat_map(|node| [&node.control_address, &node.data_address])
                .cloned()
                .collect();
            Some((cluster.members.clone(), cluster.salvages, addresses))
        };
        if let Some((last, left)) = self.0.take()
            && last.applied < copy.applied
            && (last.generation(), members(&last)) == (copy.generation(), members(copy))
            && !erases_key(&last, copy)
            && let delta = codec::encode_delta(copy, last.applied, &journal::difference(&last, copy))
            && let Some(left) = left.checked_sub(delta.len())
        {
            tree.insert([KEY_DELTA, &copy.applied.get().to_be_bytes()].concat(), delta)?;
            self.0 = Some((Arc::clone(copy), left));
            return Ok(());
        }
        let (mut batch, whole): (sled::Batch, Vec<u8>) = (sled::Batch::default(), codec::encode_catalogue(copy));
        for key in tree.scan_prefix(KEY_DELTA).keys() {
            batch.remove(key?);
        }
        batch.insert(KEY_WHOLE, whole.as_slice());
        tree.apply_batch(batch)?;
        self.0 = Some((Arc::clone(copy), whole.len()));
        Ok(())
    }

    /// Folds the deltas into the whole copy.
    pub(super) fn compact(&mut self, tree: &sled::Tree) -> sled::Result<()> {
        self.0
            .take_if(|_| tree.scan_prefix(KEY_DELTA).next().is_some())
            .map_or(Ok(()), |(last, _)| self.write(tree, &last))
    }
}

/// A wrapped key that was erased or replaced must not stay behind in an older record.
fn erases_key(last: &Catalogue, copy: &Catalogue) -> bool {
    last.volumes.difference(&copy.volumes).iter().any(|group| {
        let [before, after] = [last, copy].map(|catalogue| catalogue.volumes.get(group)?.encryption.as_ref());
        before.is_some_and(|key| !key.is_erased()) && before != after
    })
}

/// Reads the stored copy with its deltas. An unreadable copy counts as none.
pub(super) fn read(tree: &sled::Tree) -> Option<Catalogue> {
    let mut copy: Catalogue = codec::decode_catalogue(&tree.get(KEY_WHOLE).ok()??).ok()?;
    for delta in tree.scan_prefix(KEY_DELTA).values().map_while(Result::ok) {
        if codec::apply_delta(&mut copy, &delta).is_err() {
            break;
        }
    }
    Some(copy)
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::GroupId;
    use cairn_catalogue::samples::{add_volume, planned, sample};

    use super::*;

    #[test]
    fn most_changes_write_a_delta_and_what_is_read_is_always_one_revision() {
        let tree: sled::Db = sled::Config::new().temporary(true).open().unwrap();
        let (mut catalogue, mut writer): (Catalogue, CopyWriter) = (sample(3), CopyWriter::default());
        let mut is_written_whole = |catalogue: &mut Catalogue, number: usize| {
            add_volume(catalogue, &format!("v{number}"), 4096, &[1, 2, 3]);
            writer.write(&tree, &Arc::new(catalogue.clone())).unwrap();
            assert_eq!(read(&tree).as_ref(), Some(&*catalogue));
            tree.len() == 1
        };
        let wholes: usize = (0..60)
            .filter(|number| is_written_whole(&mut catalogue, *number))
            .count();
        assert!((2..12).contains(&wholes), "{wholes}");
        for version in 1..4 {
            catalogue
                .volumes
                .update(GroupId(2), |volume| volume.encryption = Some(planned(2, version).key))
                .unwrap();
            assert!(is_written_whole(&mut catalogue, 100 + usize::from(version)) || version == 1);
        }
        assert!(!is_written_whole(&mut catalogue, 200));
        catalogue.nodes.update_all(|node| node.located.rack.push('r'));
        assert!(!is_written_whole(&mut catalogue, 201));
        catalogue.nodes.update_all(|node| node.control_address.push('1'));
        assert!(is_written_whole(&mut catalogue, 202) && !is_written_whole(&mut catalogue, 203));
        // As an earlier release does, which leaves the deltas.
        add_volume(&mut catalogue, "later", 4096, &[1]);
        tree.insert(KEY_WHOLE, codec::encode_catalogue(&catalogue)).unwrap();
        assert_eq!(read(&tree), Some(catalogue));
    }
}
