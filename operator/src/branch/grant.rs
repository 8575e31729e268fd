//! What a source namespace has granted.
//!
//! A namespace's name may go to another team. So a grant's status records the UID that each name first had, before the grant is first
//! used, and in any case seconds after both exist.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Client, ResourceExt as _};
use serde_json::json;

use crate::context::{Context, Error};
use crate::crds::{VolumeBranch, VolumeGrant};
use crate::decoding;

/// How often the namespaces that a grant waits for are looked up in the cache.
const PAUSE: Duration = Duration::from_secs(2);

/// A permanent error, which fails the branch without a retry.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refusal(pub(super) String);

pub(super) fn refuse<T>(why: impl Into<String>) -> Result<T> {
    Err(Refusal(why.into()).into())
}

/// Records the UIDs of namespaces that are new to a grant, drops those that it does not name, and returns the result.
async fn bind(
    client: &Client,
    grant: &VolumeGrant,
    uid_of: impl Fn(&str) -> Option<String>,
) -> kube::Result<BTreeMap<String, String>> {
    let old: BTreeMap<String, String> = grant.status.clone().unwrap_or_default().uids;
    let first = |name: &String| Some((name.clone(), old.get(name).cloned().or_else(|| uid_of(name))?));
    let new: BTreeMap<String, String> = grant.spec.to.iter().filter_map(first).collect();
    if new != old {
        let changes: BTreeMap<&String, Option<&String>> =
            old.keys().chain(new.keys()).map(|name| (name, new.get(name))).collect();
        let patch = json!({"metadata": {"resourceVersion": grant.resource_version()}, "status": {"uids": changes}});
        Api::<VolumeGrant>::namespaced(client.clone(), &grant.namespace().unwrap_or_default())
            .patch_status(&grant.name_any(), &PatchParams::default(), &Patch::Merge(patch))
            .await?;
    }
    Ok(new)
}

pub(super) async fn run(context: Arc<Context>) {
    let (namespaces, keep) = crate::volume::follow::<Namespace>(&context);
    let grants = decoding::control(context.watching.clone(), context, move |grant, context| {
        reconcile(grant, context, namespaces.clone())
    });
    tokio::join!(keep, Box::pin(grants));
}

async fn reconcile(
    grant: Arc<VolumeGrant>,
    context: Arc<Context>,
    namespaces: Store<Namespace>,
) -> Result<Action, Error> {
    let uid_of = |name: &str| namespaces.get(&ObjectRef::new(name))?.uid();
    let bound: BTreeMap<String, String> = bind(&context.client, &grant, uid_of).await?;
    Ok(match grant.spec.to.iter().all(|name| bound.contains_key(name)) {
        true => Action::await_change(),
        false => Action::requeue(PAUSE),
    })
}

/// The names of the granted PVCs; `None` for all.
#[derive(Debug, PartialEq)]
pub(super) struct Granted(Option<Vec<String>>);

impl Granted {
    /// Reads the grants that apply to a branch. It must be called before anything else is read, so that no error
    /// reveals what the source namespace contains.
    pub(super) async fn read(client: &Client, branch: &VolumeBranch) -> Result<Self> {
        let (from, to): (&str, String) = (&branch.spec.from, branch.namespace().unwrap_or_default());
        if from == to {
            return Ok(Self(None));
        }
        let mut grants: Vec<VolumeGrant> = decoding::list(&Api::namespaced(client.clone(), from)).await?;
        grants.retain(|grant| grant.spec.to.contains(&to));
        let (mut uid, mut condition): (String, String) = Default::default();
        if !grants.is_empty() {
            let namespace: Namespace = Api::all(client.clone()).get(&to).await?;
            uid = namespace.uid().unwrap_or_default();
            condition =
                format!(" and {uid} in spec.uids or status.uids: a namespace that was created again needs a new grant");
        }
        for grant in &mut grants {
            let bound: BTreeMap<String, String> = bind(client, grant, |name| (name == to).then(|| uid.clone())).await?;
            grant.status.get_or_insert_default().uids = bound;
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
            let first: Option<&String> = grant.status.as_ref().and_then(|status| status.uids.get(to));
            let is_meant: bool = match &grant.spec.uids {
                Some(uids) => has(uids, uid),
                None => grant.spec.allow_recreated || first.is_some_and(|first| first == uid),
            };
            grant.metadata.deletion_timestamp.is_none() && has(&grant.spec.to, to) && is_meant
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
    use serde_json::Value;

    use super::*;

    #[test]
    fn grants_add_up_and_count_only_for_the_namespaces_that_they_name() {
        let specs: [Value; 3] = [
            json!({"to": ["qa"]}),
            json!({"to": ["qa", "dev"], "claims": ["a"]}),
            json!({"to": ["dev"], "claims": ["b", ""]}),
        ];
        let status = json!({"uids": {"qa": "1", "dev": "1", "de": "1"}});
        let grants: [VolumeGrant; 3] =
            specs.map(|spec| serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap());
        let covered = |to: &str| ["a", "b", "c", ""].map(|claim| Granted::of(grants.to_vec(), to, "1").covers(claim));
        assert_eq!(
            ["qa", "dev", "de"].map(covered),
            [[true; 4], [true, true, false, false], [false; 4]]
        );
    }

    #[test]
    fn a_grant_with_uids_needs_both_the_name_and_the_uid() {
        let spec = json!({"to": ["qa"], "uids": ["1"]});
        let grant = VolumeGrant::new("", serde_json::from_value(spec).unwrap());
        let is_granted = |(to, uid): (&str, &str)| Granted::of(vec![grant.clone()], to, uid).covers("a");
        assert_eq!(
            [("qa", "1"), ("qa", "2"), ("dev", "1")].map(is_granted),
            [true, false, false]
        );
    }
}
