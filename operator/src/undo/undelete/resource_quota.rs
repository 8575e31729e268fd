//! Checks a namespace's ResourceQuotas for several PVCs together. The API server's dry run checks each alone.

use serde_json::Value;

use crate::objects::{name, text};
use crate::pool::bytes;

fn amount(quantity: &Value) -> i128 {
    bytes(text(quantity)).unwrap_or(0).into()
}

fn demand(claim: &Value, resource: &str) -> i128 {
    let of_class = format!(
        "{}.storageclass.storage.k8s.io/",
        text(&claim["spec"]["storageClassName"])
    );
    match resource.strip_prefix(&of_class).unwrap_or(resource) {
        "persistentvolumeclaims" | "count/persistentvolumeclaims" => 1,
        "requests.storage" => amount(&claim["spec"]["resources"]["requests"]["storage"]),
        _ => 0,
    }
}

/// The first limit that would be exceeded once some PVCs are added, and others removed.
pub(super) fn exceeded(quota: &Value, added: &[Value], removed: &[Value]) -> Option<String> {
    let is_scoped: bool = ["scopes", "scopeSelector"]
        .iter()
        .any(|field| !quota["spec"][field].is_null());
    quota["status"]["hard"]
        .as_object()
        .filter(|_| !is_scoped)?
        .iter()
        .find_map(|(resource, limit)| {
            let [more, less]: [i128; 2] =
                [added, removed].map(|claims| claims.iter().map(|claim| demand(claim, resource)).sum());
            let total: i128 = amount(&quota["status"]["used"][resource]) + more - less;
            (more > 0 && total > amount(limit)).then(|| {
                format!(
                    "ResourceQuota {} limits {resource} to {}, and {total} are needed",
                    name(quota),
                    text(limit)
                )
            })
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pvcs_that_fit_alone_may_not_fit_together() {
        let claims: Vec<Value> =
            vec![json!({"spec": {"storageClassName": "fast", "resources": {"requests": {"storage": "1Gi"}}}}); 2];
        for (resource, used, limit) in [
            ("persistentvolumeclaims", "1", "2"),
            ("fast.storageclass.storage.k8s.io/requests.storage", "0", "1536Mi"),
        ] {
            let quota = json!({"status": {"hard": {resource: limit, "pods": "0"}, "used": {resource: used}}});
            assert_eq!(exceeded(&quota, &claims[..1], &[]), None);
            assert_eq!(exceeded(&quota, &claims, &claims[..1]), None);
            assert!(exceeded(&quota, &claims, &[]).is_some());
        }
    }
}
