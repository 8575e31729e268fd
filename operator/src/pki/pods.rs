//! How an engine gets a certificate for a key that never leaves its node.
//!
//! A DaemonSet cannot mount a different Secret on each node, and engines hold no Kubernetes credentials. The exchange therefore goes through
//! the engine's own pod, and carries only public data:
//!
//! 1. The init container [`REQUEST`] generates a key, and exits with the public half as its termination message ([`super::host`]).
//! 2. The kubelet copies that message to the pod's status, where nobody else may change it.
//! 3. The operator certifies the key for the pod's `spec.nodeName`, and annotates the pod with the certificate and the CA bundle.
//! 4. The downward API shows both to a sidecar, which installs them with the key in a directory on the host. The engine reloads them.
//!
//! **Who can get a certificate.** Only pods with the engines' service account are served. A kubelet can create mirror pods, but none with
//! a service account, so a node without an engine gets nothing. Whoever may create such pods can also mount the CA's Secret.
//!
//! **Who can write the exchange.** The right to write `pods/status`, which many network plugins have on every node, covers the request,
//! and also a pod's annotations and labels: its certified key, the CAs that it trusts, and its configuration. A stored pod does not say who
//! wrote it, so the chart's admission policy `cairn-pod-status` decides. It takes a request only from the kubelet of `spec.nodeName`, which
//! has that node's key anyway, and Cairn's annotations and labels from no status at all. Exempt is whoever may patch the pod itself, and so
//! its image. A token in the request would not do: everybody who reads pods would see it, and it would leave the annotations open.
//!
//! **Without the operator** a new or rebooted pod starts with the files on the host. Only a node's first engine has to wait.
//!
//! **Keys change** with every new pod and every reboot. A renewal in between certifies the same key again.
//!
//! **During a CA rotation** a new pod must not present a certificate from the new CA before everybody trusts it. The request therefore
//! includes the certificate on the host, which the operator hands back until the rotation reaches [`super::rotation::Step::Issue`].

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kube::ResourceExt as _;

use super::certificates::Files;
use super::rotation::BUNDLE;

pub(crate) const ACCOUNT: &str = "cairn-engine";
/// The init container whose termination message is the request.
pub(crate) const REQUEST: &str = "request-certificate";
/// The init container that waits until the host has a certificate.
pub(crate) const WAIT: &str = "await-certificate";
/// The sidecar that installs each new certificate. It exits if it cannot.
pub(crate) const KEEP: &str = "renew-certificate";
/// The file with the pod's certificate, beside [`BUNDLE`].
pub(crate) const CERTIFICATE: &str = "certificate.pem";

pub(crate) fn annotation(file: &str) -> String {
    format!("cairn.storage/{file}")
}

/// An engine's pod that asks for a certificate.
#[derive(Debug)]
pub(crate) struct Applicant {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) node: String,
    /// The certificate request from the init container's termination message; empty if the kubelet has lost that.
    pub(crate) request: String,
    /// The certificate and CA bundle that the pod's annotations have.
    pub(crate) granted: Files,
    /// The digest of the [scrapers' token](super::scrape_token) in the pod's annotations.
    pub(crate) token_digest: Option<String>,
    /// Whether the pod's sidecar is in a crash loop, so that the host may lack what was granted.
    is_failing: bool,
}

impl Applicant {
    /// `None` for a pod that is not entitled to a certificate, or has not requested one yet.
    pub(crate) fn of(pod: &Pod) -> Option<Self> {
        let spec = pod.spec.as_ref()?;
        let mut containers = spec.init_containers.iter().flatten();
        if spec.service_account_name.as_deref() != Some(ACCOUNT) || !containers.any(|one| one.name == REQUEST) {
            return None;
        }
        let file = |name: &str| {
            let text: &String = pod.annotations().get(&annotation(name))?;
            Some((name.to_owned(), ByteString(text.as_bytes().to_vec())))
        };
        let applicant = Self {
            name: pod.name_any(),
            uid: pod.uid()?,
            node: spec.node_name.clone()?,
            request: request(pod).unwrap_or_default(),
            granted: [BUNDLE, CERTIFICATE].into_iter().filter_map(file).collect(),
            token_digest: pod
                .annotations()
                .get(&annotation(super::scrape_token::DIGEST_FILE))
                .cloned(),
            is_failing: is_failing(pod),
        };
        (!applicant.request.is_empty() || !applicant.granted.is_empty()).then_some(applicant)
    }

    /// The files that a CA rotation may assume the engine to have: none, if its sidecar is failing. Returns `None` for
    /// a new pod, which gets the right files for any step and must not delay the rotation.
    pub(crate) fn installed(&self) -> Option<&Files> {
        static NOTHING: Files = Files::new();
        match self.is_failing {
            true => Some(&NOTHING),
            false => (!self.granted.is_empty()).then_some(&self.granted),
        }
    }
}

fn is_failing(pod: &Pod) -> bool {
    let statuses = pod
        .status
        .iter()
        .filter_map(|status| status.container_statuses.as_ref());
    let sidecar: Option<&ContainerStatus> = statuses.flatten().find(|status| status.name == KEEP);
    let waiting = sidecar.and_then(|status| status.state.as_ref()?.waiting.as_ref());
    waiting.is_some_and(|waiting| waiting.reason.as_deref() == Some("CrashLoopBackOff"))
}

fn request(pod: &Pod) -> Option<String> {
    let statuses: &[ContainerStatus] = pod.status.as_ref()?.init_container_statuses.as_ref()?;
    let status: &ContainerStatus = statuses.iter().find(|status| status.name == REQUEST)?;
    let end = status.state.as_ref()?.terminated.as_ref()?;
    end.message.clone().filter(|_| end.exit_code == 0)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_rotation_waits_for_a_failing_sidecar_but_not_for_a_new_pod() {
        let files = |annotations: Value, sidecar: Value| {
            let status = |name: &str, state: Value| json!([{"name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state}]);
            let pod = json!({
                "metadata": {"name": "p", "uid": "u", "annotations": annotations},
                "spec": {"nodeName": "a", "serviceAccountName": ACCOUNT, "initContainers": [{"name": REQUEST}], "containers": []},
                "status": {
                    "initContainerStatuses": status(REQUEST, json!({"terminated": {"exitCode": 0, "message": "a key"}})),
                    "containerStatuses": status(KEEP, sidecar),
                },
            });
            let applicant: Applicant = Applicant::of(&serde_json::from_value(pod).unwrap()).unwrap();
            applicant.installed().map(Files::len)
        };
        let granted = json!({annotation(BUNDLE): "a bundle"});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        assert_eq!(files(json!({}), waiting("PodInitializing")), None);
        assert_eq!(files(granted.clone(), json!({"running": {}})), Some(1));
        assert_eq!(files(granted, waiting("CrashLoopBackOff")), Some(0));
    }

    #[test]
    fn only_a_finished_request_from_the_engines_account_counts() {
        let applicant = |account: Option<&str>, exit_code: i32| {
            let state = json!({"terminated": {"exitCode": exit_code, "message": "a key"}});
            let status =
                json!({"name": REQUEST, "image": "", "imageID": "", "ready": true, "restartCount": 0, "state": state});
            let pod = json!({
                "metadata": {"name": "p", "uid": "u"},
                "spec": {"nodeName": "a", "serviceAccountName": account, "initContainers": [{"name": REQUEST}], "containers": []},
                "status": {"initContainerStatuses": [status]},
            });
            Applicant::of(&serde_json::from_value(pod).unwrap()).map(|found| (found.node, found.request))
        };
        assert_eq!(applicant(Some(ACCOUNT), 0), Some(("a".to_owned(), "a key".to_owned())));
        assert_eq!(applicant(Some(ACCOUNT), 1), None, "the message is an error");
        assert_eq!(applicant(None, 0), None, "a mirror pod");
        assert_eq!(applicant(Some("default"), 0), None);
    }
}
