//! The owner references that tie the engines to the installation as a whole, not to any one of its objects.
//!
//! The engines are not part of the Helm release. `helm uninstall` still removes them, because Kubernetes garbage-collects an object that
//! has lost *all* of its owners. They have several owners of different kinds in the release, so deleting or recreating one stops no engine.
//! The owners are read again before every write, because a recreated object has a new UID and is a different owner.

use cairn_api::labels::DRIVER;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, ServiceAccount};
use k8s_openapi::api::storage::v1::CSIDriver;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::Api;
use kube::{Client, Resource};

use crate::args::OperatorArgs;
use crate::error::Error;

/// The chart's ConfigMap with the default objects. It is one of the engines' owners, like the service account below.
pub(crate) const VALUES_MAP: &str = "cairn-wishes";
const ACCOUNT: &str = "cairn-operator";

/// The owner references for the engines' objects. Fails if no owner exists, as during an uninstall, because an object
/// created then would never be garbage-collected.
pub(crate) async fn owners(client: &Client, args: &OperatorArgs) -> Result<Vec<OwnerReference>, Error> {
    let (client, namespace) = (|| client.clone(), &args.namespace);
    let deployments: Api<Deployment> = Api::namespaced(client(), namespace);
    let maps: Api<ConfigMap> = Api::namespaced(client(), namespace);
    let accounts: Api<ServiceAccount> = Api::namespaced(client(), namespace);
    let drivers: Api<CSIDriver> = Api::all(client());
    let (deployment, map, account, driver) = tokio::try_join!(
        deployments.get_opt(&args.deployment),
        maps.get_opt(VALUES_MAP),
        accounts.get_opt(ACCOUNT),
        drivers.get_opt(DRIVER),
    )?;
    let there = [owner(deployment), owner(map), owner(account), owner(driver)];
    let there: Vec<OwnerReference> = there.into_iter().flatten().collect();
    if there.is_empty() {
        Err(Error::Uninstalled)
    } else {
        Ok(there)
    }
}

/// An object as an owner, unless it is being deleted.
fn owner<K: Resource<DynamicType = ()>>(object: Option<K>) -> Option<OwnerReference> {
    object
        .filter(|object| object.meta().deletion_timestamp.is_none())
        .and_then(|object| object.owner_ref(&()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_being_deleted_owns_nothing() {
        let map = |meta: serde_json::Value| serde_json::from_value::<ConfigMap>(json!({"metadata": meta})).unwrap();
        let there = owner(Some(map(json!({"name": "a", "uid": "u"})))).unwrap();
        assert_eq!((there.kind.as_str(), there.uid.as_str()), ("ConfigMap", "u"));
        let going = json!({"name": "a", "uid": "u", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        assert_eq!(owner(Some(map(going))), None);
        assert_eq!(owner::<ConfigMap>(None), None);
    }
}
