//! The volume that a creation request asks for. Only this module reads the request's settings, which come in `settings` or in
//! plain fields, and turns them into one [`VolumeSpec`].

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_api::limits::VolumeLimits;
use cairn_api::spec::VolumeSpec;
use cairn_catalogue::commands::clones::check_same;
use cairn_catalogue::commands::encryption::{WantedEncryption, check_wanted};
use cairn_catalogue::commands::volumes::existing_volume;
use cairn_catalogue::{Catalogue, ExplicitLimits, Source, Terms, Update, VolumePolicy, VolumeRecord};
use tonic::Status;

use super::{inheritance, restore, spec, terms, update};
use crate::peers::route::refuse;
use crate::state::Engine;

pub(super) struct WantedVolume<'a> {
    /// Has the name, the source, the preferred nodes and the actor. Settings are read from `spec` instead.
    pub(super) request: &'a api::CreateVolumeRequest,
    /// The settings that the request itself names.
    pub(super) named: VolumeSpec,
    /// The named settings together with the inherited ones.
    pub(super) spec: VolumeSpec,
    /// The QoS limits with the tenant's defaults filled in, so that a retry finds the same volume.
    pub(super) limits: VolumeLimits,
    terms: Terms,
    explicit: ExplicitLimits,
}

impl<'a> WantedVolume<'a> {
    pub(super) fn new(
        engine: &Engine,
        catalogue: &Catalogue,
        request: &'a api::CreateVolumeRequest,
    ) -> Result<Self, Status> {
        let (named, spec): (VolumeSpec, VolumeSpec) = match &request.settings {
            Some(settings) => {
                let named = VolumeSpec::parse(&settings.named).map_err(Status::invalid_argument)?;
                let inherited = VolumeSpec::parse(&settings.inherited).map_err(Status::invalid_argument)?;
                (
                    named.clone(),
                    inheritance::resolve(&engine.config, catalogue, request, named, &inherited)?,
                )
            }
            None => {
                let named = VolumeSpec::from_fields(request);
                (named.clone(), named)
            }
        };
        let source: Option<&VolumeRecord> = catalogue.volume_or_kept(&request.source_volume);
        let terms: Terms = terms::of_creation(&engine.config, catalogue, &spec, source)?;
        let own: VolumeLimits = spec::limits(&spec);
        let is_recorded: bool = update::records_explicit_limits(engine);
        let quota = catalogue.accounts.quotas.get(&terms.tenant);
        Ok(Self {
            request,
            named,
            spec,
            limits: quota.map_or(own, |quota| quota.complete(own)),
            terms,
            explicit: ExplicitLimits {
                iops: is_recorded && own.iops.is_some(),
                bytes_per_s: is_recorded && own.bytes_per_s.is_some(),
            },
        })
    }

    /// The pool's name, which is empty if none is chosen.
    pub(super) fn pool(&self) -> &str {
        self.spec.pool.as_deref().unwrap_or_default()
    }

    /// The name of the master key, unless it is left to the default or to the source.
    pub(super) fn key_name(&self) -> Option<&str> {
        self.spec.key_name.as_deref().filter(|name| !name.is_empty())
    }

    /// The new record's policy, except for its pool and replica count, which the caller's plan decides.
    pub(super) fn policy(&self) -> Result<VolumePolicy, Status> {
        let mut policy = VolumePolicy {
            terms: self.terms.clone(),
            explicit: self.explicit,
            restore_bytes: self.request.restore_bytes,
            ..VolumePolicy::default()
        };
        let chosen: VolumeSpec = self.spec.changes_from(&VolumeSpec::defaults());
        let update = Update::new(GroupId::default(), &self.terms, &chosen);
        update.apply_to(&mut policy).map_err(refuse)?;
        if !self.request.source_backup.is_empty() {
            policy.labels.extend(restore::first_deadline());
        }
        Ok(policy)
    }

    /// The volume of this name, if it exists. It is refused if its size, replicas, limits, encryption or source differ.
    pub(super) fn existing(
        &self,
        catalogue: &Catalogue,
        size_bytes: u64,
        replicas: usize,
        encryption: WantedEncryption<'_>,
        source: Option<&Source>,
    ) -> Result<Option<GroupId>, Status> {
        let name: &str = &self.request.name;
        let existing = existing_volume(catalogue, name, size_bytes, replicas, self.limits).map_err(refuse)?;
        if let Some(volume) = existing.and_then(|group| catalogue.volumes.get(&group)) {
            // To the catalogue, a witness is one of three members.
            if replicas != volume.replicas_wanted() && replicas != volume.shape().data {
                return Err(Status::already_exists(format!(
                    "volume '{name}' exists and differs: it has {} replicas, not {replicas}",
                    volume.replicas_wanted()
                )));
            }
            check_wanted(volume, encryption).map_err(refuse)?;
            check_same(volume, source).map_err(refuse)?;
        }
        Ok(existing)
    }

    /// Refuses an existing volume that differs in one of the settings that [`Self::existing`] does not compare.
    pub(super) fn check_settings(&self, catalogue: &Catalogue, group: GroupId) -> Result<(), Status> {
        // Plain fields cannot tell a default from a choice, so only a strict spread is compared, and their terms as a
        // whole.
        let has_settings: bool = self.request.settings.is_some();
        let named: VolumeSpec = self.named.only(|setting| has_settings || setting.name == "spread");
        inheritance::check_same(catalogue, group, &named)?;
        terms::check_same(catalogue, group, &self.terms)
    }
}
