//! The state of all members and streams at one time, and the changes that it allows. This file performs no I/O.

use super::StreamView;
use mast_base::model::problem::Problem;
use mast_cluster::members::{Part, token_of};
use mast_cluster::status::{NodeHealth, NodeState, NodeStatus, NodeView, Report};
use mast_nats::api::ApiError;
use mast_nats::log::RevivalRisk;
use serde_json::Value;
use std::collections::BTreeSet;

/// The lowest count to which replicas are lowered. With fewer, the failure of one node would lose data.
const MIN_LOWERED_REPLICAS: u8 = 3;

pub(super) struct Survey {
    pub nodes: Vec<Report>,
    /// The streams that respond.
    pub streams: Vec<StreamView>,
    /// The others, by name.
    pub unresponsive_streams: Vec<(String, ApiError)>,
    /// The first of `streams` is the state bucket.
    has_state_bucket: bool,
    pub revival_risk: Option<RevivalRisk>,
    /// The store refuses messages for lack of space.
    pub is_full: bool,
}

/// The report for a member that does not respond.
pub(super) fn offline_report(name: &str, role: Part, state: NodeState, problem: Option<String>) -> Report {
    let view =
        NodeView { version: None, problems: Vec::from_iter(problem), ..NodeView::new(name, role, state) };
    Report::new(NodeStatus { view, health: NodeHealth::default() }, 0)
}

impl Survey {
    /// `infos` are JetStream's descriptions of the streams, starting with the state bucket.
    pub fn new(nodes: Vec<Report>, infos: Vec<(String, Result<Value, ApiError>)>) -> Survey {
        let remembered = nodes.iter().map(|node| token_of(&node.status.view.name));
        let known_cores =
            Vec::from_iter(remembered.chain(nodes.iter().flat_map(|node| node.known_cores.clone())));
        let mut survey = Survey {
            nodes,
            streams: Vec::new(),
            unresponsive_streams: Vec::new(),
            has_state_bucket: infos.first().is_some_and(|(_, info)| info.is_ok()),
            revival_risk: None,
            is_full: false,
        };
        for (name, info) in infos {
            match info {
                Ok(info) => survey.streams.push(StreamView::read(&info, &known_cores)),
                Err(error) => survey.unresponsive_streams.push((name, error)),
            }
        }
        // The servers of an external NATS are not members.
        if survey.cores().next().is_some() {
            survey.add_unseen_cores();
        }
        survey
    }

    /// Adds the core nodes that failed before this edge started or too long ago to be remembered, and notes which of the stopped
    /// ones still belong to the cluster.
    fn add_unseen_cores(&mut self) {
        let replicas = self.streams.iter().flat_map(|stream| &stream.replicas);
        let behind = replicas.filter(|replica| !replica.current).map(|replica| replica.name.clone());
        let offline = self.nodes.iter().flat_map(|node| node.offline_cores.clone());
        for name in BTreeSet::from_iter(behind.chain(offline)) {
            let mut views = self.nodes.iter_mut().map(|node| &mut node.status.view);
            match views.find(|view| view.role == Part::Core && token_of(&view.name) == name) {
                Some(view) if view.state == NodeState::Stopped => {
                    view.problems.push("it has stopped, but still counts towards the quorum".to_owned());
                }
                Some(_) => {}
                None => {
                    let problem = "it counts towards the quorum, but does not respond".to_owned();
                    self.nodes.push(offline_report(&name, Part::Core, NodeState::CutOff, Some(problem)));
                }
            }
        }
    }

    fn cores(&self) -> impl Iterator<Item = &NodeView> {
        self.nodes.iter().map(|node| &node.status.view).filter(|view| view.role == Part::Core)
    }

    /// The server names of the core nodes that respond.
    pub fn running_cores(&self) -> Vec<String> {
        self.cores().filter(|core| core.version.is_some()).map(|core| token_of(&core.name)).collect()
    }

    /// The server names of the others.
    pub fn offline_cores(&self) -> Vec<String> {
        self.cores().filter(|core| core.version.is_none()).map(|core| token_of(&core.name)).collect()
    }

    /// The state bucket, with the messages and bytes of all streams together.
    pub fn total(&self) -> Option<StreamView> {
        if !self.has_state_bucket {
            return None;
        }
        Some(StreamView {
            messages: self.streams.iter().map(|stream| stream.messages).sum(),
            bytes: self.streams.iter().map(|stream| stream.bytes).sum(),
            ..self.streams.first()?.clone()
        })
    }

    /// Whether every stream can store.
    pub fn has_quorum(&self) -> bool {
        self.unresponsive_streams.is_empty() && self.streams.iter().all(|stream| stream.leader.is_some())
    }

    /// The number of core nodes that the streams need.
    fn replica_count(&self) -> u64 {
        self.streams.iter().map(|stream| stream.wanted).max().unwrap_or(0)
    }

    /// The count to which `cluster.replicas` lowers the replicas. All running nodes must allow it, because the next start of one
    /// with a higher value would raise them again.
    pub fn lower_replica_count(&self) -> Option<u8> {
        let highest = self.nodes.iter().map(|node| node.configured_replicas).max();
        highest.filter(|replicas| *replicas == MIN_LOWERED_REPLICAS)
    }

    /// What makes a smaller cluster possible, if anything does.
    pub fn lowering_advice(&self) -> Option<String> {
        if self.replica_count() <= u64::from(MIN_LOWERED_REPLICAS) {
            return None;
        }
        let higher = self.nodes.iter().filter(|node| node.configured_replicas > MIN_LOWERED_REPLICAS);
        let higher = Vec::from_iter(BTreeSet::from_iter(higher.map(|node| node.status.view.name.as_str())));
        let first = match self.lower_replica_count() {
            Some(_) => String::new(),
            None if higher.is_empty() => {
                "set cluster.replicas = 3 on the nodes, restart them, and ".to_owned()
            }
            None => format!("set cluster.replicas = 3 on {}, restart them, and ", higher.join(", ")),
        };
        Some(format!("{first}run `mast cluster rebalance` to lower the replicas to 3"))
    }

    fn more_cores_advice(&self) -> String {
        let lowering = self.lowering_advice().map(|advice| format!(", or {advice}")).unwrap_or_default();
        format!("start or add a core node{lowering}")
    }

    /// Fails if a stream lacks a replica, and no core node is left to take it.
    pub fn check_enough_cores(&self) -> Result<(), Problem> {
        let running = self.running_cores().len() as u64;
        let is_incomplete = |stream: &StreamView| (stream.replicas.len() as u64 + 1) < stream.wanted;
        let wanted = self.replica_count();
        if (1..wanted).contains(&running) && self.streams.iter().any(is_incomplete) {
            let message = format!(
                "the streams need {wanted} replicas, but the number of running core nodes is {running}"
            );
            return Err(Problem::new(409, "too_few_cores", message, self.more_cores_advice()));
        }
        Ok(())
    }

    /// Fails if a replica cannot catch up, because its server is down.
    pub fn check_replicas_run(&self) -> Result<(), Problem> {
        let offline = self.offline_cores();
        let replicas = self.streams.iter().flat_map(|stream| &stream.replicas);
        let down =
            replicas.filter(|replica| replica.offline || !replica.current && offline.contains(&replica.name));
        let down = Vec::from_iter(BTreeSet::from_iter(down.map(|replica| replica.name.as_str())));
        if down.is_empty() {
            return Ok(());
        }
        let message = format!("the replicas on {} cannot be reached", down.join(", "));
        let hint = "start that node, or run `mast cluster remove` if it is permanently gone";
        Err(Problem::new(409, "core_offline", message, hint))
    }

    /// Fails if removing the core node with this server name would leave fewer running core nodes than replicas.
    pub fn check_removal(&self, core: &str) -> Result<(), Problem> {
        if self.streams.is_empty() {
            let message = format!(
                "the streams do not respond; core nodes that are down: {}",
                self.offline_cores().join(", ")
            );
            return Err(Problem::new(
                503,
                "no_leader",
                message,
                "start a majority of the core nodes, and try again",
            ));
        }
        let running = self.running_cores();
        let remaining = running.iter().filter(|name| *name != core).count() as u64;
        let wanted = self.replica_count();
        if remaining >= wanted {
            return Ok(());
        }
        let shortage = format!(
            "the number of running core nodes would be {remaining}, but the streams need {wanted} replicas"
        );
        if running.iter().any(|name| name == core) {
            let message = format!("{core} is running, and without it {shortage}");
            let hint = format!("{}; then stop {core}, and try again", self.more_cores_advice());
            return Err(Problem::new(409, "not_away", message, hint));
        }
        let hint = format!("{}; to remove it anyway, send `force` (`--force`)", self.more_cores_advice());
        Err(Problem::new(409, "too_few_cores", format!("without {core}, {shortage}"), hint))
    }
}
