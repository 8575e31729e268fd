//! Installs Kubernetes' VolumeSnapshot API for the chart's optional snapshot controller, as that pod's first container.
//!
//! The CRDs come with the image, from the controller's own release. Helm does not own them, so no uninstall deletes anybody's snapshots.
//! CRDs that something else has installed or changed are never touched: they may be of another release, and have a controller already.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition as Crd;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::wait::await_condition;
use kube::runtime::wait::conditions::is_crd_established;
use kube::{Client, ResourceExt as _};
use tokio::time::timeout;

/// The field manager, by which the CRDs that Cairn has installed are recognised.
const MANAGER: &str = "cairn-snapshot-controller";
const REMEDY: &str = "so this cluster may have a snapshot controller already. Set snapshots.controller.enabled=false. If it has \
    none, install the one of these CRDs' release";
/// How long to wait for a CRD to be established. The container then fails, and Kubernetes restarts it.
const ESTABLISHED_TIME_MAX: Duration = Duration::from_secs(60);

/// Creates or updates the CRDs in `dir`. Then creates those of `classes` that are absent; Helm adopts them at the next upgrade.
pub(crate) async fn install(dir: &Path, classes: &[String]) -> Result<()> {
    let client: Client = crate::decoding::client(kube::Config::infer().await?)?;
    let (api, params): (Api<Crd>, PatchParams) = (Api::all(client.clone()), PatchParams::apply(MANAGER));
    let crds: Vec<Crd> = read(dir)?;
    refuse_others(&api, &crds).await?;
    for crd in &crds {
        let name: String = crd.name_any();
        match api.patch(&name, &params, &Patch::Apply(crd)).await {
            Err(kube::Error::Api(status)) if status.code == 409 => {
                bail!("the CRD {name} was changed by something else, {REMEDY}")
            }
            applied => applied?,
        };
        timeout(
            ESTABLISHED_TIME_MAX,
            await_condition(api.clone(), &name, is_crd_established()),
        )
        .await
        .with_context(|| format!("the CRD {name} is not established"))??;
    }
    for class in classes {
        let class: DynamicObject = serde_json::from_str(class)?;
        let kind: GroupVersionKind = class.types.as_ref().context("a class has no kind")?.try_into()?;
        let api: Api<DynamicObject> = Api::all_with(client.clone(), &ApiResource::from_gvk(&kind));
        if api.get_opt(&class.name_any()).await?.is_none() {
            api.patch(&class.name_any(), &params, &Patch::Apply(&class)).await?;
        }
    }
    Ok(())
}

fn read(dir: &Path) -> Result<Vec<Crd>> {
    let entries: fs::ReadDir = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let parse = |path: PathBuf| {
        serde_saphyr::from_str(&fs::read_to_string(&path)?).with_context(|| format!("{} is no CRD", path.display()))
    };
    entries.map(|entry| parse(entry?.path())).collect()
}

async fn refuse_others(api: &Api<Crd>, crds: &[Crd]) -> Result<()> {
    for crd in crds {
        let Some(found) = api.get_opt(&crd.name_any()).await? else {
            continue;
        };
        let mut fields = found.managed_fields().iter();
        ensure!(
            fields.any(|fields| fields.manager.as_deref() == Some(MANAGER)),
            "the CRD {} was not installed by Cairn, {REMEDY}",
            crd.name_any()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fakes;

    #[tokio::test]
    async fn crds_that_something_else_has_installed_are_refused() {
        let crd = |manager: &str| -> Value {
            json!({
                "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                "metadata": {"name": "volumesnapshots", "managedFields": [{"manager": manager}]}, "spec": {},
            })
        };
        let wanted: [Crd; 1] = [serde_json::from_value(crd("")).unwrap()];
        for (there, is_accepted) in [
            (vec![], true),
            (vec![crd(MANAGER)], true),
            (vec![crd("kubectl")], false),
        ] {
            let result: Result<()> = refuse_others(&Api::all(fakes::client(there)), &wanted).await;
            assert_eq!(result.is_ok(), is_accepted, "{result:?}");
        }
    }
}
