//! `cairn volume verify`: has a volume's replicas compared, and fails unless all are equal.

use cairn_api::control;
use tonic::Response;

use crate::context::{Context, list_volumes_remedy};
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::views::VerificationView;

const CHOOSE: &str = "the majority is not necessarily right: `cairn runbook ReplicasDiffer` says how to export each version and choose one";

/// `cairn volume verify`. The timeout applies to each poll, since a large volume may take minutes.
pub(crate) async fn verify(context: &Context, name: &str) -> Result<(), CliError> {
    refuse_unserved(&context.volume(name).await?)?;
    let request = control::VerifyVolumeRequest {
        name: name.to_owned(),
        request_id: getrandom::u64().unwrap_or_default(),
        ..Default::default()
    };
    let doing: String = format!("cannot verify volume '{name}'");
    let ask = async || {
        let engines = context.engines.renewed();
        let call = engines.call(&doing, async |client| {
            client.verify_volume(request.clone()).await.map(Response::into_inner)
        });
        call.await.map_err(list_volumes_remedy)
    };
    let mut found: control::Verification = ask().await?;
    if !found.done {
        remark("Still comparing the replicas.");
    }
    while !found.done {
        found = ask().await?;
    }
    let view: VerificationView = VerificationView::new(name, found);
    context.output.show(&view)?;
    refuse_differences([(name, view.nodes(|own| own.set_aside))].into_iter())?;
    let (unreachable, wanted): (String, u32) = (
        view.nodes(|own| own.version.is_none()),
        context.volume(name).await?.replicas_wanted,
    );
    let problem: String = match view.replicas.len() {
        _ if !unreachable.is_empty() => format!("volume '{name}' was not compared on {unreachable}"),
        count if count < wanted as usize => format!("volume '{name}' has only {count} of its {wanted} replicas"),
        _ => return Ok(()),
    };
    Err(CliError::new(
        Kind::Unavailable,
        problem,
        "a replica must be reachable and up to date: see `cairn volume explain`, and run this again",
    ))
}

/// Fails if all data replicas are set aside (excluded because they differ), since none can then lead a comparison.
fn refuse_unserved(volume: &control::Volume) -> Result<(), CliError> {
    let nodes: &[String] = &volume.set_aside_nodes;
    let may_serve = |own: &control::Replica| !own.witness && !nodes.contains(&own.node);
    if nodes.is_empty() || volume.replicas.iter().any(may_serve) {
        return Ok(());
    }
    let problem: String = format!(
        "volume '{}' is unavailable: its replicas on {} are all set aside, because they differ and it is unknown which version its clients have seen",
        volume.name,
        nodes.join(", ")
    );
    Err(CliError::failed(problem, CHOOSE))
}

/// Fails if any of these volumes has replicas that are set aside because they differ. Each item is a volume and the
/// list of those nodes.
pub(super) fn refuse_differences<'a>(volumes: impl Iterator<Item = (&'a str, String)>) -> Result<(), CliError> {
    let sentence = |(volume, nodes): (&str, String)| {
        (!nodes.is_empty()).then(|| format!("volume '{volume}' differs on {nodes} and serves no client from there"))
    };
    let sentences: Vec<String> = volumes.filter_map(sentence).collect();
    if sentences.is_empty() {
        return Ok(());
    }
    Err(CliError::failed(sentences.join("; "), CHOOSE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_unserved_only_if_all_its_data_replicas_are_set_aside() {
        let replica = |(node, witness): (&str, bool)| control::Replica {
            node: node.to_owned(),
            witness,
            ..Default::default()
        };
        let is_refused = |set_aside: &[&str]| {
            let volume = control::Volume {
                replicas: [("a", false), ("b", false), ("c", true)].map(replica).into(),
                set_aside_nodes: set_aside.iter().map(|node| (*node).to_owned()).collect(),
                ..Default::default()
            };
            refuse_unserved(&volume).is_err()
        };
        assert!(is_refused(&["a", "b"]));
        assert!(!is_refused(&["b"]) && !is_refused(&[]));
    }
}
