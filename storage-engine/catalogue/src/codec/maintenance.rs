//! Protobuf encoding of drains, failure domains and volume policies, and of their commands.

use cairn_api::ids::{GroupId, NodeId, ReplicaId};

use super::wire::maintenance::Kind;
use super::{CodecError, collect, node_id, places_from_wire, set_to_wire, wire};
use crate::command::MaintenanceCommand;
use crate::policy::{Domain, DrainRequest, PolicyChange, VolumePolicy};

fn id_to_wire(node: NodeId) -> Vec<u8> {
    node.to_bytes().to_vec()
}

pub(super) fn command_to_wire(command: MaintenanceCommand) -> wire::Maintenance {
    let kind: Kind = match command {
        MaintenanceCommand::CancelMove { group, joining } => Kind::CancelMove(wire::CancelMove {
            group: group.get(),
            replica: joining.get(),
        }),
        MaintenanceCommand::SetDrain { node, holder, request } => Kind::SetDrain(wire::SetDrain {
            node: id_to_wire(node),
            holder,
            request: request.map(Into::into),
        }),
        MaintenanceCommand::GrantPermit { node, beside } => Kind::GrantPermit(wire::GrantPermit {
            node: id_to_wire(node),
            beside: beside.into_iter().map(id_to_wire).collect(),
        }),
        MaintenanceCommand::LocateNode { node, domain } => Kind::LocateNode(wire::LocateNode {
            node: id_to_wire(node),
            domain: domain_to_wire(domain),
        }),
        MaintenanceCommand::SetPolicy { group, change } => Kind::SetPolicy(wire::SetPolicy {
            group: group.get(),
            change: Some(wire::Policy {
                pool: change.pool,
                strict: change.is_strict,
                home: change.home.map(id_to_wire),
                labels: change.labels,
                ..wire::Policy::default()
            }),
        }),
        MaintenanceCommand::EndPoolMove { group, pool } => Kind::EndPoolMove(wire::EndPoolMove {
            group: group.get(),
            pool,
        }),
        MaintenanceCommand::SetRebuilds { bytes_per_s, is_paused } => {
            Kind::SetRebuilds(wire::SetRebuilds { bytes_per_s, is_paused })
        }
        MaintenanceCommand::SetMetaMembers { coming, going } => {
            Kind::SetMetaMembers(set_to_wire(GroupId::META, coming, going))
        }
    };
    wire::Maintenance { kind: Some(kind) }
}

pub(super) fn command_from_wire(message: wire::Maintenance) -> Result<MaintenanceCommand, CodecError> {
    Ok(match message.kind.ok_or(CodecError::UnknownKind)? {
        Kind::CancelMove(cancel) => MaintenanceCommand::CancelMove {
            group: GroupId(cancel.group),
            joining: ReplicaId(cancel.replica),
        },
        Kind::SetDrain(set) => MaintenanceCommand::SetDrain {
            node: node_id(&set.node)?,
            holder: set.holder,
            request: set.request.map(Into::into),
        },
        Kind::GrantPermit(grant) => MaintenanceCommand::GrantPermit {
            node: node_id(&grant.node)?,
            beside: collect(grant.beside, |node| node_id(&node))?,
        },
        Kind::LocateNode(locate) => MaintenanceCommand::LocateNode {
            node: node_id(&locate.node)?,
            domain: domain_from_wire(locate.domain),
        },
        Kind::SetPolicy(set) => MaintenanceCommand::SetPolicy {
            group: GroupId(set.group),
            change: change_from_wire(set.change)?,
        },
        Kind::EndPoolMove(end) => MaintenanceCommand::EndPoolMove {
            group: GroupId(end.group),
            pool: end.pool,
        },
        Kind::SetRebuilds(wire::SetRebuilds { bytes_per_s, is_paused }) => {
            MaintenanceCommand::SetRebuilds { bytes_per_s, is_paused }
        }
        Kind::SetMetaMembers(set) => MaintenanceCommand::SetMetaMembers {
            coming: places_from_wire(&set.coming)?,
            going: set.going.into_iter().map(ReplicaId).collect(),
        },
    })
}

impl From<DrainRequest> for wire::DrainRequest {
    fn from(DrainRequest { retires, valid_s }: DrainRequest) -> Self {
        Self { retires, valid_s }
    }
}

impl From<wire::DrainRequest> for DrainRequest {
    fn from(wire::DrainRequest { retires, valid_s }: wire::DrainRequest) -> Self {
        Self { retires, valid_s }
    }
}

pub(super) fn domain_to_wire(domain: Domain) -> Option<wire::Domain> {
    (domain != Domain::default()).then_some(wire::Domain {
        zone: domain.zone,
        rack: domain.rack,
    })
}

pub(super) fn domain_from_wire(domain: Option<wire::Domain>) -> Domain {
    let wire::Domain { zone, rack } = domain.unwrap_or_default();
    Domain { zone, rack }
}

pub(super) fn policy_to_wire(policy: VolumePolicy) -> Option<wire::Policy> {
    (policy != VolumePolicy::default()).then(|| wire::Policy {
        pool: policy.pool,
        strict: Some(policy.is_strict),
        home: policy.home.map(id_to_wire),
        settled_pool: policy.settled_pool,
        replicas: policy.replicas,
        restore_bytes: policy.restore_bytes,
        terms: Some(policy.terms).filter(|terms| *terms != wire::Terms::default()),
        tier: Some(policy.tier).filter(|tier| *tier != wire::Tier::default()),
        explicit: Some(policy.explicit).filter(|explicit| *explicit != wire::ExplicitLimits::default()),
        protection: super::undo::protection_to_wire(policy.protection),
        labels: policy.labels,
    })
}

pub(super) fn policy_from_wire(policy: Option<wire::Policy>) -> Result<VolumePolicy, CodecError> {
    let policy: wire::Policy = policy.unwrap_or_default();
    Ok(VolumePolicy {
        pool: policy.pool,
        is_strict: policy.strict.unwrap_or_default(),
        home: policy.home.as_deref().map(node_id).transpose()?,
        settled_pool: policy.settled_pool,
        replicas: policy.replicas,
        restore_bytes: policy.restore_bytes,
        terms: policy.terms.unwrap_or_default(),
        tier: policy.tier.unwrap_or_default(),
        explicit: policy.explicit.unwrap_or_default(),
        protection: super::undo::protection_from_wire(policy.protection),
        labels: policy.labels,
    })
}

fn change_from_wire(policy: Option<wire::Policy>) -> Result<PolicyChange, CodecError> {
    let policy: wire::Policy = policy.unwrap_or_default();
    Ok(PolicyChange {
        pool: policy.pool,
        is_strict: policy.strict,
        home: policy.home.as_deref().map(node_id).transpose()?,
        labels: policy.labels,
    })
}
