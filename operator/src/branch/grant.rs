//! What a source namespace has granted.

use anyhow::Result;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt as _};

use crate::crds::{VolumeBranch, VolumeGrant};

/// An error that no retry cures.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refusal(pub(super) String);

pub(super) fn refuse<T>(why: impl Into<String>) -> Result<T> {
    Err(Refusal(why.into()).into())
}

/// The names of the granted PVCs; `None` for all.
#[derive(Debug, PartialEq)]
pub(super) struct Granted(Option<Vec<String>>);

impl Granted {
    /// Refuses before anything else is read, so that no answer shows what the source namespace has.
    pub(super) async fn read(client: &Client, branch: &VolumeBranch) -> Result<Self> {
        let (from, to): (&str, String) = (&branch.spec.from, branch.namespace().unwrap_or_default());
        if from == to {
            return Ok(Self(None));
        }
        let grants: Vec<VolumeGrant> = Api::namespaced(client.clone(), from)
            .list(&ListParams::default())
            .await?
            .items;
        let (mut uid, mut condition): (String, String) = Default::default();
        if grants
            .iter()
            .any(|grant| grant.spec.uids.is_some() && grant.spec.to.contains(&to))
        {
            let namespace: Namespace = Api::all(client.clone()).get(&to).await?;
            uid = namespace.uid().unwrap_or_default();
            condition = format!(" and {uid} in spec.uids");
        }
        match Self::of(grants, &to, &uid) {
            Self(Some(none)) if none.is_empty() => refuse(format!(
                "namespace {from} has no VolumeGrant with {to} in spec.to{condition}"
            )),
            granted => Ok(granted),
        }
    }

    fn of(grants: Vec<VolumeGrant>, to: &str, uid: &str) -> Self {
        let has = |list: &[String], wanted: &str| list.iter().any(|own| own == wanted);
        let own = grants.into_iter().filter(|grant| {
            grant.metadata.deletion_timestamp.is_none()
                && has(&grant.spec.to, to)
                && grant.spec.uids.as_ref().is_none_or(|uids| has(uids, uid))
        });
        Self(
            own.map(|grant| grant.spec.claims)
                .collect::<Option<Vec<Vec<String>>>>()
                .map(|lists| lists.concat()),
        )
    }

    pub(super) fn covers(&self, claim: &str) -> bool {
        self.0
            .as_ref()
            .is_none_or(|names| !claim.is_empty() && names.iter().any(|name| name == claim))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn grants_add_up_and_count_only_for_the_namespaces_that_they_name() {
        let specs: [Value; 3] = [
            json!({"to": ["qa"]}),
            json!({"to": ["qa", "dev"], "claims": ["a"]}),
            json!({"to": ["dev"], "claims": ["b", ""]}),
        ];
        let grants: [VolumeGrant; 3] = specs.map(|spec| VolumeGrant::new("", serde_json::from_value(spec).unwrap()));
        let covered = |to: &str| ["a", "b", "c", ""].map(|claim| Granted::of(grants.to_vec(), to, "1").covers(claim));
        assert_eq!(
            ["qa", "dev", "de"].map(covered),
            [[true; 4], [true, true, false, false], [false; 4]]
        );
    }

    #[test]
    fn a_grant_with_uids_needs_both_the_name_and_the_uid() {
        let spec: Value = json!({"to": ["qa"], "uids": ["1"]});
        let grant: VolumeGrant = VolumeGrant::new("", serde_json::from_value(spec).unwrap());
        let is_granted = |(to, uid): (&str, &str)| Granted::of(vec![grant.clone()], to, uid).covers("a");
        assert_eq!(
            [("qa", "1"), ("qa", "2"), ("dev", "1")].map(is_granted),
            [true, false, false]
        );
    }
}
