//! Keeps `trusted.*` attributes, or refuses the migration.
//!
//! Linux hides them from a process without `CAP_SYS_ADMIN`, so an unprivileged pod cannot even tell whether there are any. The copy pod
//! therefore gets that capability. A server-side dry run shows beforehand whether the namespace admits it. A user namespace or a security
//! module can still void it, so the running pod is asked too, before any pod is evicted.

use serde_json::{Value, json};

use super::plan;
use crate::args::MigrateArgs;
use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::items;

/// The flag of `cairn copy` that prints whether it can see `trusted.*` attributes.
pub(super) const QUESTION: &str = "--sees-trusted-attributes";
const CAPABILITY: &str = "SYS_ADMIN";

pub(super) fn are_kept(claim: &Value, args: &MigrateArgs) -> bool {
    !plan::is_block(claim) && !args.ignore_trusted_attributes
}

/// Adds `CAP_SYS_ADMIN` to the pod, and `CAP_MKNOD` for device nodes, which CRI-O does not grant by default.
pub(super) fn with_capability(mut pod: Value) -> Value {
    pod["spec"]["containers"][0]["securityContext"]["capabilities"]["add"] = json!([CAPABILITY, "MKNOD"]);
    pod
}

/// Checks that the copy pod is admitted, with the capability if `keeps_them`. `admit` returns a pod as the API server
/// would store it. If the unprivileged pod is refused too, that error is returned, since `--ignore-trusted-attributes`
/// would not help.
pub(super) fn check(
    pod: &Value,
    keeps_them: bool,
    admit: impl Fn(&Value) -> Result<Value, CliError>,
) -> Result<(), CliError> {
    if !keeps_them {
        return admit(pod).map(drop);
    }
    let has_it = |container: &Value| {
        let added: &[Value] = items(&container["securityContext"]["capabilities"]["add"]);
        container["name"] == "copy" && added.iter().any(|one| one == CAPABILITY)
    };
    match admit(&with_capability(pod.clone())) {
        Ok(admitted) if items(&admitted["spec"]["containers"]).iter().any(has_it) => Ok(()),
        Ok(_) => Err(refusal("an admission policy removes it")),
        Err(error) => admit(pod).and_then(|_| Err(refusal(&error.what))),
    }
}

/// Fails if the answer to [`QUESTION`] is no. The image of 0.1.0 gives no answer, and copies the attributes that it
/// sees.
pub(super) fn check_answer(sees_them: Option<bool>) -> Result<(), CliError> {
    if sees_them == Some(false) {
        return Err(refusal("it has no effect on that node, as in a user namespace"));
    }
    Ok(())
}

fn refusal(why: &str) -> CliError {
    CliError::new(
        Kind::Refused,
        format!("the copy pod needs CAP_{CAPABILITY} to find and copy trusted.* attributes, but {why}"),
        "allow it during the migration (Pod Security level privileged), or drop any such attributes with --ignore-trusted-attributes",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_that_would_be_blind_is_refused() {
        let plain = json!({"spec": {"containers": [{"name": "copy"}]}});
        let forbidden = || CliError::failed("forbidden", "");
        assert_eq!(check(&plain, true, |pod| Ok(pod.clone())), Ok(()));
        let baseline = check(&plain, true, |pod| {
            (*pod == plain).then(|| pod.clone()).ok_or_else(forbidden)
        });
        let stripped = check(&plain, true, |_| Ok(plain.clone()));
        for refused in [baseline, stripped, check_answer(Some(false))] {
            assert!(refused.unwrap_err().remedy.contains("--ignore-trusted-attributes"));
        }
        assert_eq!(check(&plain, true, |_| Err(forbidden())), Err(forbidden()));
    }

    #[test]
    fn an_unprivileged_pod_must_be_admitted_too() {
        let plain = json!({"spec": {"containers": [{"name": "copy"}]}});
        let forbidden = || CliError::failed("forbidden", "");
        let baseline = check(&plain, false, |pod| {
            (*pod == plain).then(|| pod.clone()).ok_or_else(forbidden)
        });
        assert_eq!(baseline, Ok(()));
        assert_eq!(check(&plain, false, |_| Err(forbidden())), Err(forbidden()));
    }
}
