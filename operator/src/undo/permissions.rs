//! Revokes the temporary permissions that an administrator's `kubectl cairn` has granted the operator, once their
//! requests have ended.

use std::time::Duration;

use kube::{Client, ResourceExt as _};
use serde_json::Value;

use super::request::{Request, all};
use crate::context::Error;
use crate::crds::{VolumeUndelete, WorkloadRollback};
use crate::objects::Objects;

/// The ClusterRoleBinding that lends the permissions. It has the annotation `cairn.storage/UID` for each request.
const LOAN: &str = "cairn-undo-temporary";
const PAUSE: Duration = Duration::from_secs(20);

pub(super) async fn run(client: &Client) {
    loop {
        tokio::time::sleep(PAUSE).await;
        if let Err(error) = reconcile(client).await {
            tracing::warn!(%error, "cannot return lent permissions; retrying");
        }
    }
}

async fn is_needed<K: Request>(client: &Client, loan: &Value) -> kube::Result<bool> {
    let is_named = |uid: String| loan["metadata"]["annotations"][format!("cairn.storage/{uid}")].is_string();
    Ok(all::<K>(client)
        .await?
        .iter()
        .any(|own| !own.phase().is_final() && own.uid().is_some_and(is_named)))
}

async fn reconcile(client: &Client) -> Result<(), Error> {
    let bindings = Objects::new(client, "rbac.authorization.k8s.io", "ClusterRoleBinding", None);
    let loan: Value = bindings.get(LOAN).await?;
    if !loan.is_null()
        && !is_needed::<WorkloadRollback>(client, &loan).await?
        && !is_needed::<VolumeUndelete>(client, &loan).await?
    {
        bindings.delete_unchanged(&loan).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fakes;

    #[tokio::test]
    async fn a_tenants_own_request_keeps_no_loan() {
        let client: Client = fakes::client(vec![fakes::resource("VolumeUndelete", "ci", "endless", &json!({}))]);
        for (key, expected) in [("cairn.storage/ci.endless", true), ("cairn.storage/other", false)] {
            let loan = json!({"metadata": {"annotations": {key: ""}}});
            assert_eq!(is_needed::<VolumeUndelete>(&client, &loan).await.unwrap(), expected);
        }
    }
}
