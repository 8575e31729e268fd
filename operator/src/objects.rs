//! Reads and edits users' objects as JSON, so that fields which this release does not know are kept.

use kube::Client;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, PostParams,
    Preconditions,
};
use serde_json::{Value, json};

use crate::binding;
use crate::error::{Error, ignoring};

pub(crate) const MANAGER: &str = "cairn";
const PAGE: u32 = 250;

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub(crate) fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// Whether a pod names a PVC, or has it as a generic ephemeral volume.
pub(crate) fn uses(pod: &Value, claim: &str) -> bool {
    items(&pod["spec"]["volumes"])
        .iter()
        .any(|volume| match volume["ephemeral"].is_object() {
            true => claim == format!("{}-{}", name(pod), text(&volume["name"])),
            false => volume["persistentVolumeClaim"]["claimName"] == claim,
        })
}

pub(crate) fn has_ended(pod: &Value) -> bool {
    ["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"]))
}

/// A client for the objects of one kind whose API version is v1, as untyped JSON.
#[derive(Clone)]
pub(crate) struct Objects {
    api: Api<DynamicObject>,
    is_dry_run: bool,
}

impl Objects {
    pub(crate) fn new(client: &Client, group: &str, kind: &str, namespace: Option<&str>) -> Self {
        let resource: ApiResource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
        let api: Api<DynamicObject> = match namespace {
            Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
            None => Api::all_with(client.clone(), &resource),
        };
        Self { api, is_dry_run: false }
    }

    pub(crate) fn claims(client: &Client, namespace: &str) -> Self {
        Self::new(client, "", "PersistentVolumeClaim", Some(namespace))
    }

    pub(crate) fn pods(client: &Client, namespace: &str) -> Self {
        Self::new(client, "", "Pod", Some(namespace))
    }

    /// A client whose changes the API server validates but does not store.
    pub(crate) fn dry_run(&self) -> Self {
        Self {
            is_dry_run: true,
            ..self.clone()
        }
    }

    /// Reads an object. Returns `Null` if it does not exist.
    pub(crate) async fn get(&self, name: &str) -> Result<Value, Error> {
        Ok(json!(binding::get(&self.api, name).await?))
    }

    pub(crate) async fn list(&self) -> Result<Vec<Value>, Error> {
        self.list_where(|_| true).await
    }

    /// Lists the matching objects page by page, so that a long list neither fills memory nor blocks other work.
    pub(crate) async fn list_where(&self, is_meant: impl Fn(&Value) -> bool) -> Result<Vec<Value>, Error> {
        let (mut found, mut params): (Vec<Value>, ListParams) = (Vec::new(), ListParams::default().limit(PAGE));
        loop {
            let page = self.api.list(&params).await?;
            found.extend(page.iter().map(|own| json!(own)).filter(&is_meant));
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok(found);
            }
        }
    }

    /// Creates an object. It is no error if one of that name exists.
    pub(crate) async fn create(&self, object: Value) -> Result<(), Error> {
        match self.api.create(&self.post(), &serde_json::from_value(object)?).await {
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(()),
            created => Ok(created.map(drop)?),
        }
    }

    /// Fails if the object has changed since it was read.
    pub(crate) async fn replace(&self, object: &Value) -> Result<Value, Error> {
        let typed: DynamicObject = serde_json::from_value(object.clone())?;
        Ok(json!(self.api.replace(name(object), &self.post(), &typed).await?))
    }

    /// A merge patch, which fails if the object has changed since it was read.
    pub(crate) async fn patch(&self, object: &Value, mut patch: Value) -> Result<Value, Error> {
        patch["metadata"]["resourceVersion"] = object["metadata"]["resourceVersion"].clone();
        let params = PatchParams {
            dry_run: self.is_dry_run,
            field_manager: Some(MANAGER.to_owned()),
            ..PatchParams::default()
        };
        Ok(json!(
            self.api.patch(name(object), &params, &Patch::Merge(patch)).await?
        ))
    }

    /// Deletes exactly this object, by its uid, and never a later one of the same name.
    pub(crate) async fn delete(&self, object: &Value) -> Result<(), Error> {
        self.delete_at(object, None).await
    }

    /// Deletes an object, unless it has changed since it was read.
    pub(crate) async fn delete_unchanged(&self, object: &Value) -> Result<(), Error> {
        self.delete_at(object, Some(text(&object["metadata"]["resourceVersion"]).to_owned()))
            .await
    }

    async fn delete_at(&self, object: &Value, resource_version: Option<String>) -> Result<(), Error> {
        let this_one = Preconditions {
            uid: Some(uid(object).to_owned()),
            resource_version,
        };
        let params = DeleteParams {
            dry_run: self.is_dry_run,
            ..DeleteParams::default()
        };
        let deleted = self.api.delete(name(object), &params.preconditions(this_one)).await;
        ignoring(&[404, 409], deleted)
    }

    fn post(&self) -> PostParams {
        PostParams {
            dry_run: self.is_dry_run,
            field_manager: Some(MANAGER.to_owned()),
        }
    }
}
