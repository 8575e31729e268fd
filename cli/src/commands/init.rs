//! `cairn cluster init`: bootstraps a cluster from the given engines, unless they already form one.

use cairn_client::{Engines, bootstrap};

use crate::error::CliError;
use crate::views::{ClusterView, InitView};

/// Makes the engines one cluster, or finds that they are one.
pub(crate) async fn init(engines: &Engines, name: Option<&str>) -> Result<InitView, CliError> {
    let founded = bootstrap::found(engines, name).await?;
    Ok(InitView {
        created: founded.created,
        cluster: ClusterView::new(&founded.cluster),
    })
}
