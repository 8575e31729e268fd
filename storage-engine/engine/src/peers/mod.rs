//! Calls between engines: routing to the meta leader ([`route`]), reports to it ([`report`]), and the status of engines ([`node`]), their
//! disks ([`pools`]) and their replicas ([`survey`]), from which that of volumes follows ([`volume_status`]).

/// Serves a call on the meta leader: runs the closure if this engine leads, and else forwards the gRPC method `$call`.
macro_rules! on_leader {
    ($engine:expr, $request:expr, $call:ident, |$on:ident, $asked:ident $(: $type:ty)?| $serve:expr) => {{
        let local =
            |engine: &std::sync::Arc<crate::state::Engine>, $asked $(: $type)?| -> crate::peers::route::Call<'static, _> {
                let $on = std::sync::Arc::clone(engine);
                Box::pin(async move { $serve.await })
            };
        let remote = |mut client: crate::peers::route::Client, request| -> crate::peers::route::Call<'static, _> {
            Box::pin(async move { client.$call(request).await })
        };
        crate::peers::route::on_leader($engine, $request, local, remote).await
    }};
}
pub(crate) use on_leader;

pub(crate) mod attachment;
pub(crate) mod catalogue_watch;
pub(crate) mod changed;
pub mod convert;
pub(crate) mod data_probe;
pub(crate) mod exempt;
pub(crate) mod fates;
pub(crate) mod feature_gates;
pub(crate) mod gather;
pub(crate) mod hops;
pub(crate) mod lookup;
pub(crate) mod lost;
pub(crate) mod node;
pub(crate) mod observe;
pub(crate) mod oldest_release;
pub(crate) mod pools;
pub(crate) mod portal;
pub(crate) mod purge;
pub(crate) mod quorum;
pub(crate) mod remains;
pub(crate) mod report;
pub(crate) mod requests;
pub mod route;
pub(crate) mod shared_key;
pub(crate) mod snapshot_space;
pub(crate) mod standing;
pub mod survey;
pub(crate) mod traffic;
pub(crate) mod volume_state;
pub(crate) mod volume_status;
