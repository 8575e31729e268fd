//! Orders the nodes when several leave at once: cloud providers cordon a whole pool, and then drain its nodes in their
//! own order.
//!
//! **Nodes that return.** The drain approval would go to the first node by name, and stay there. So while a node that
//! is being drained ([`super::detector`]) waits for approval, nodes that are only cordoned *step back*: they withdraw
//! their requests.
//!
//! **Nodes that retire.** All are evacuated at once, because some providers delete them together. One that is being
//! drained is [`Turn::First`], and the engines move its replicas before others. That is not enough if there are fewer
//! new nodes than a volume has replicas, since each new node may already have one. Then an old node without a replica
//! of that volume steps back, which ends its retirement and lets it take the replica. It retires again afterwards.
//!
//! A node steps back only for a volume that no staying node can take, so a drain that is stuck for another reason stops
//! no evacuation. It stays back until the moves have ended. To the engines it looks like a node that has just begun to
//! leave, since neither is retiring, so the previous turns tell them apart. An operator that has lost those may cancel
//! a move, which then restarts. Replicas cannot move in circles: a drained node never steps back once it is empty, so
//! each turn ends with one node less.

use std::collections::BTreeMap;

use cairn_api::control::{Health, NodeHealth};

use super::idle::Phase;
use super::locations::{Group, Locations};
use super::node::NodeView;
use super::signals::Cause;
use crate::health::{self, Holder};

/// A meta group with more members than this drops one instead of moving it.
const META_MEMBERS_MIN: usize = 3;

/// A leaving node's priority relative to the others. Most nodes have none, and simply request drain approval.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Turn {
    /// The node is evacuated before the others.
    First,
    /// The node withdraws its request in favour of the named node.
    After(String),
}

type Member<'a> = (&'a NodeView, &'a NodeHealth);

/// Decides which leaving nodes go first and which step back, by node name. `previous` is the last result.
pub(super) fn decide(
    nodes: &[NodeView],
    health: &Health,
    locations: &Locations,
    previous: &BTreeMap<String, Turn>,
) -> BTreeMap<String, Turn> {
    let members = nodes
        .iter()
        .filter_map(|node| Some((node, health::node(health, &node.name)?)));
    let members: Vec<Member<'_>> = members.collect();
    let leaving = |holder: Holder| members.iter().filter(move |(node, _)| node.leaves == Some(holder));
    let is_awaited = |(node, member): &&Member<'_>| node.detector == Phase::Absent && member.replicas > 0;
    let may_step_back = |(node, member): &&Member<'_>| node.cause != Cause::Spec && member.silent_ms == 0;
    let mut turns: BTreeMap<String, Turn> = BTreeMap::new();
    let mut drained = leaving(Holder::Drain).filter(is_awaited);
    if let Some((first, _)) = drained.find(|(node, _)| node.budget == Some(false)) {
        // A node whose guard has gone may stop at any moment, and keeps its approval.
        let untouched = leaving(Holder::Drain)
            .filter(may_step_back)
            .filter(|(node, _)| node.detector != Phase::Absent && node.guard == Phase::Running);
        turns.extend(untouched.map(|(node, _)| (node.name.clone(), Turn::After(first.name.clone()))));
    }
    let drained = leaving(Holder::Retire).filter(is_awaited);
    let Some((first, _)) = drained.min_by_key(|(_, member)| !Holder::Evict.has_asked(member)) else {
        return turns;
    };
    let staying = members
        .iter()
        .filter(|(node, member)| node.leaves.is_none() && member.silent_ms == 0);
    let is_stuck = |group: &&Group| {
        group.nodes.contains(&first.name)
            && (group.pool.is_some() || group.nodes.len() <= META_MEMBERS_MIN)
            && !staying
                .clone()
                .any(|(node, _)| locations.could_take(&node.name, group, &first.name))
    };
    let stuck: Vec<&Group> = locations.groups.iter().filter(is_stuck).collect();
    for (node, member) in leaving(Holder::Retire).filter(may_step_back) {
        let is_there_to_stay: bool = member.replicas > 0 || node.detector != Phase::Absent;
        let has_stepped_back: bool = matches!(previous.get(&node.name), Some(Turn::After(_)));
        // Retiring the node again would cancel the replica moves that it has stepped back to receive.
        let is_receiving: bool = has_stepped_back && !member.retiring && health.moves > 0;
        if is_there_to_stay
            && (is_receiving
                || stuck
                    .iter()
                    .any(|group| locations.could_take(&node.name, group, &first.name)))
        {
            turns.insert(node.name.clone(), Turn::After(first.name.clone()));
        }
    }
    turns.insert(first.name.clone(), Turn::First);
    turns
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of the nodes, `cordoned` leave, and `drained` have lost their detector.
    fn scene(holder: Holder, all: &str, cordoned: &str, drained: &str, volumes: &[&str]) -> (Vec<NodeView>, Health) {
        let node = |name: char| NodeView {
            name: name.into(),
            leaves: cordoned.contains(name).then_some(holder),
            guard: Phase::Running,
            detector: if drained.contains(name) {
                Phase::Absent
            } else {
                Phase::Running
            },
            budget: Some(false),
            ..NodeView::default()
        };
        let member = |name: char| NodeHealth {
            name: name.into(),
            replicas: volumes.iter().map(|volume| u32::from(volume.contains(name))).sum(),
            retiring: holder == Holder::Retire && cordoned.contains(name),
            ..NodeHealth::default()
        };
        let health = Health {
            nodes: all.chars().map(member).collect(),
            ..Health::default()
        };
        (all.chars().map(node).collect(), health)
    }

    fn told(nodes: &[NodeView], health: &Health, locations: &Locations) -> String {
        told_after(&BTreeMap::new(), nodes, health, locations)
    }

    fn told_after(
        previous: &BTreeMap<String, Turn>,
        nodes: &[NodeView],
        health: &Health,
        locations: &Locations,
    ) -> String {
        let word = |(node, turn): (String, Turn)| match turn {
            Turn::First => format!("{node}!"),
            Turn::After(first) => format!("{node}>{first}"),
        };
        Vec::from_iter(decide(nodes, health, locations, previous).into_iter().map(word)).join(" ")
    }

    #[test]
    fn cordoned_nodes_leave_the_approval_to_one_that_is_drained() {
        let none = Locations::default();
        let (nodes, health) = scene(Holder::Drain, "abc", "abc", "", &["abc"]);
        assert_eq!(told(&nodes, &health, &none), "");
        let (mut nodes, health) = scene(Holder::Drain, "abc", "abc", "c", &["abc"]);
        assert_eq!(told(&nodes, &health, &none), "a>c b>c");
        (nodes[0].guard, nodes[1].cause) = (Phase::Absent, Cause::Spec);
        assert_eq!(told(&nodes, &health, &none), "", "either may be restarting");
        let (mut nodes, health) = scene(Holder::Drain, "abc", "abc", "c", &["abc"]);
        nodes[2].budget = Some(true);
        assert_eq!(told(&nodes, &health, &none), "", "it has its approval");
    }

    #[test]
    fn old_nodes_take_replicas_back_only_if_a_drained_one_has_no_other_place() {
        for (all, drained, volumes, expected) in [
            ("abcxy", "", &["cxy"][..], ""),
            ("abcxyz", "c", &["cxy"], "c!"),
            ("abcxy", "c", &["cxy"], "a>c b>c c!"),
            ("abcxy", "ac", &["cxy"], "b>c c!"),
            ("abcx", "c", &["bcx"], "a>c c!"),
            ("abcx", "bc", &["abx", "acx"], "b! c>b"),
            ("abc", "c", &["abc"], "c!"),
        ] {
            let (nodes, health) = scene(Holder::Retire, all, "abc", drained, volumes);
            let locations: Locations = Locations::sample(all, volumes);
            assert_eq!(told(&nodes, &health, &locations), expected, "{all} {drained}");
        }
    }

    #[test]
    fn a_node_with_only_the_pool_for_witnesses_is_a_place_for_a_witness() {
        let (nodes, health) = scene(Holder::Retire, "abcxyz", "abc", "c", &["cxy"]);
        let mut locations: Locations = Locations::sample("abcxyz", &["cxy"]);
        locations.pools.insert("z".to_owned(), ["witness".to_owned()].into());
        assert_eq!(told(&nodes, &health, &locations), "a>c b>c c!");
        locations.groups[0].witness = Some("c".to_owned());
        assert_eq!(told(&nodes, &health, &locations), "c!");
    }

    #[test]
    fn a_turn_lasts_until_its_moves_have_ended() {
        let (nodes, mut health) = scene(Holder::Retire, "abcx", "abc", "bc", &["abcx"]);
        let locations: Locations = Locations::sample("abcx", &["abcx"]);
        health.nodes[2].holders.push(Holder::Evict.name().to_owned());
        (health.nodes[0].retiring, health.moves) = (false, 1);
        let previous: BTreeMap<String, Turn> = [("a".to_owned(), Turn::After("c".to_owned()))].into();
        assert_eq!(told_after(&previous, &nodes, &health, &locations), "a>c c!");
        health.moves = 0;
        assert_eq!(told_after(&previous, &nodes, &health, &locations), "c!");
    }

    #[test]
    fn a_node_that_begins_to_leave_during_a_turn_retires_at_once() {
        let locations: Locations = Locations::sample("abcxyz", &["abc"]);
        let (nodes, mut health) = scene(Holder::Retire, "abcxyz", "c", "c", &["abc"]);
        health.moves = 1;
        let previous: BTreeMap<String, Turn> = decide(&nodes, &health, &locations, &BTreeMap::new());
        // The engines have not heard of a's cordon yet.
        let (nodes, _) = scene(Holder::Retire, "abcxyz", "ac", "c", &["abc"]);
        assert_eq!(told_after(&previous, &nodes, &health, &locations), "c!");
    }
}
