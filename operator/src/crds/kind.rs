//! A custom resource's definition together with the decoder of its type.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;
use kube::api::{ObjectList, WatchEvent};
use serde::de::DeserializeOwned;
use serde_json::from_str;

/// Whether a reply of the API server is one object, a list or a watch event.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Object,
    List,
    Event,
}

/// Says whether kube will be able to decode a reply.
pub(crate) type Decoder = fn(&str, Shape) -> serde_json::Result<()>;

pub(crate) struct Kind {
    pub(super) file: &'static str,
    pub(crate) definition: CustomResourceDefinition,
    pub(crate) decode: Decoder,
}

impl Kind {
    pub(super) fn of<K: CustomResourceExt + Clone + DeserializeOwned>(file: &'static str) -> Self {
        Self {
            file,
            definition: K::crd(),
            decode: |json, shape| match shape {
                Shape::Object => from_str::<K>(json).map(drop),
                Shape::List => from_str::<ObjectList<K>>(json).map(drop),
                Shape::Event => from_str::<WatchEvent<K>>(json).map(drop),
            },
        }
    }
}
