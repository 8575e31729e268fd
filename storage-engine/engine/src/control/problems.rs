//! Serves `ReportProblems`. Every member of the meta group keeps the report, so that the next leader already has it.
//!
//! The engine that is asked first sends the report to the other members. A follower keeps it and then answers that it
//! does not lead, as it does to any call for the leader. A follower of release 0.1.0 gives that answer without keeping
//! it. The caller gets only the leader's answer, since a member that misses a report gets the next one.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::{ReportProblemsReply, ReportProblemsRequest};
use cairn_api::ids::NodeId;
use tonic::{Request, Response, Status};

use crate::peers::{gather, on_leader};
use crate::state::Engine;

/// Members answer from memory. Waiting for them keeps a report from overtaking its withdrawal.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn report(
    engine: &Arc<Engine>,
    request: Request<ReportProblemsRequest>,
) -> Result<Response<ReportProblemsReply>, Status> {
    let is_member = |node: NodeId| engine.meta.view().is_meta_member(node);
    if is_member(engine.node()) {
        keep(engine, request.get_ref().clone())?;
    }
    gather::others_among(engine, is_member, &request, MEMBER_TIMEOUT, |mut client, request| {
        Box::pin(async move { client.report_problems(request).await })
    })
    .await;
    on_leader!(engine, request, report_problems, |engine, request| async move {
        keep(&engine, request)
    })
}

fn keep(engine: &Engine, report: ReportProblemsRequest) -> Result<ReportProblemsReply, Status> {
    engine.planning.problems().take(report, engine.planning.now())
}
