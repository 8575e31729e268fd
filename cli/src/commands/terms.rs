//! `cairn volume set`, and the same flags of `cairn volume create`.

use cairn_api::control as api;
use cairn_api::features::Feature;

use crate::args::{SetArgs, TermsFlags};
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::views::VolumeView;

fn terms(flags: &TermsFlags) -> api::VolumeTerms {
    api::VolumeTerms {
        tenant: flags.tenant.clone().unwrap_or_default(),
        zones: flags
            .zones
            .iter()
            .flat_map(|zones| zones.split_terminator(','))
            .map(|zone| zone.trim().to_owned())
            .collect(),
        follows: flags.locality.as_deref() == Some("follow"),
        cold_pool: flags.cold_pool.clone().unwrap_or_default(),
        cold_after_s: flags.cold_after.unwrap_or_default().as_secs(),
        sleep_target: flags.sleep_target.clone().unwrap_or_default(),
        sleep_after_s: flags.sleep_after.unwrap_or_default().as_secs(),
    }
}

async fn request(context: &Context, doing: &str, request: api::SetTermsRequest) -> Result<api::Volume, CliError> {
    Ok(context
        .engines
        .call(doing, async |client| client.set_terms(request.clone()).await)
        .await?
        .into_inner())
}

pub(super) async fn of_creation(context: &Context, flags: &TermsFlags) -> Result<Option<api::VolumeTerms>, CliError> {
    if terms(flags) == api::VolumeTerms::default() {
        return Ok(None);
    }
    let doing: &str = "cannot give a volume a tenant, zones or a policy";
    context.require(Feature::Tenancy, doing).await?;
    Ok(Some(terms(flags)))
}

pub(crate) async fn set(
    context: &Context,
    SetArgs {
        name,
        label,
        terms: flags,
    }: &SetArgs,
) -> Result<(), CliError> {
    let named: [(&str, bool); 5] = [
        ("tenant", flags.tenant.is_some()),
        ("zones", flags.zones.is_some()),
        ("follows", flags.locality.is_some()),
        ("cold", flags.cold_after.is_some()),
        ("sleep", flags.sleep_after.is_some()),
    ];
    let parts: Vec<String> = named
        .into_iter()
        .filter(|(_, is_named)| *is_named)
        .map(|(part, _)| part.to_owned())
        .collect();
    let (doing, mut volume): (String, Option<api::Volume>) = (format!("cannot change volume '{name}'"), None);
    if !parts.is_empty() {
        volume = Some(
            request(
                context,
                &doing,
                api::SetTermsRequest {
                    name: name.clone(),
                    terms: Some(terms(flags)),
                    parts,
                },
            )
            .await?,
        );
    }
    if !label.is_empty() {
        let update: api::UpdateVolumeRequest = api::UpdateVolumeRequest {
            name: name.clone(),
            labels: label.iter().cloned().collect(),
            strict_spread: None,
        };
        volume = Some(
            context
                .engines
                .call(&doing, async |client| client.update_volume(update.clone()).await)
                .await?
                .into_inner(),
        );
    }
    let volume: api::Volume =
        volume.ok_or_else(|| CliError::new(Kind::Usage, "no change is named", "cairn volume set --help"))?;
    context
        .output
        .show(&VolumeView::new(&volume, &context.node_names().await))
}
