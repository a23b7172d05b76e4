//! Lists the cluster's problems, and makes one alarm of all that have the same cause. This file performs no I/O.

use super::StreamView;
use super::survey::Survey;
use mast_admin::jobs::alarms::QUORUM;
use mast_admin::objects::alarms::Alarm;
use mast_cluster::certificates::{is_about_certificates, reports_expiry};
use mast_cluster::members::{Part, token_of};
use mast_cluster::monitor::is_about_surplus;
use mast_cluster::status::{NodeStatus, ReplicaState};
use std::collections::BTreeMap;

/// The stream usage from which a problem is reported. The largest tenants are refused from 80%.
const NEARLY_FULL_PERCENT: u64 = 75;
/// A replica that lags by more entries than this is reported as a problem.
const MAX_UNREPORTED_LAG: u64 = 10_000;
/// The most problems that an alarm quotes.
const MAX_QUOTED: usize = 3;

/// Nodes are identified by their server names, which both roles of a `core,edge` node share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Quorum,
    /// A node is down or not ready. One that returns passes through several such states.
    Node(String),
    /// Something on a node needs the operator, such as its clock.
    Component {
        node: String,
        name: String,
    },
    Space,
    MissingReplicas,
    FormatLevel,
    /// The certificate authority, which all nodes share.
    Authority,
}

pub(super) struct Finding {
    cause: Cause,
    /// A line of the cluster's status.
    pub problem: String,
}

fn of_stream(survey: &Survey, stream: &StreamView) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |cause, problem| findings.push(Finding { cause, problem });
    let percent = stream.bytes.saturating_mul(100).checked_div(stream.max_bytes).unwrap_or(0);
    if percent >= NEARLY_FULL_PERCENT {
        let problem = format!(
            "the store uses {percent} % of cluster.max_bytes; the largest tenants are refused from about 80 %: \
             raise it, or limit their log_bytes and retained_bytes"
        );
        add(Cause::Space, problem);
    }
    let copies = stream.replicas.len() as u64 + 1;
    if stream.leader.is_none() {
        add(
            Cause::Quorum,
            format!("publishes are not acknowledged: the stream {} has no leader", stream.name),
        );
    } else if copies < stream.wanted {
        let advice = match survey.check_enough_cores() {
            Ok(()) => "a removed core gets a replica a few minutes after it restarts".to_owned(),
            Err(problem) => problem.hint,
        };
        let wanted = stream.wanted;
        let problem = format!(
            "the stream has {copies} of {wanted} replicas, so it tolerates fewer core failures: {advice}"
        );
        add(Cause::MissingReplicas, problem);
    }
    for replica in &stream.replicas {
        let name = &replica.name;
        if replica.offline {
            add(Cause::Node(name.clone()), format!("the stream replica on {name} cannot be reached"));
        } else if !replica.current && replica.lag > MAX_UNREPORTED_LAG {
            add(
                Cause::Node(name.clone()),
                format!("the stream replica on {name} is {} entries behind", replica.lag),
            );
        }
    }
    findings
}

const fn needs_repair(node: &NodeStatus) -> bool {
    matches!(node.health.replicas, Some(ReplicaState::Damaged | ReplicaState::DiskFailed))
}

/// The cause of a problem that a node reports. Such a problem starts with the name of a health component.
fn cause_on(survey: &Survey, status: &NodeStatus, problem: &str) -> Cause {
    let node = token_of(&status.view.name);
    if status.view.version.is_none() {
        return Cause::Node(node);
    }
    if is_about_surplus(problem) {
        return survey.offline_cores().into_iter().next().map_or(Cause::MissingReplicas, Cause::Node);
    }
    match problem.split_once(": ").unwrap_or_default() {
        ("store", _) if survey.is_full => Cause::Space,
        ("replicas", _) if needs_repair(status) => Cause::Component { node, name: "replicas".to_owned() },
        ("" | "cluster" | "replicas" | "growth" | "link" | "store" | "shards" | "listeners", _) => {
            Cause::Node(node)
        }
        ("certificates", text)
            if text.starts_with("cluster.tls_ca ") && !text.contains("cluster.tls_cert") =>
        {
            Cause::Authority
        }
        ("clients", _) => Cause::Component { node, name: "drain".to_owned() },
        (name, _) => Cause::Component { node, name: name.replace(' ', "_") },
    }
}

/// Every problem, once.
pub(super) fn findings(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::from_iter(survey.unresponsive_streams.iter().map(|(name, error)| Finding {
        cause: Cause::Quorum,
        problem: format!("publishes are not acknowledged: the stream {name} is not responding ({error})"),
    }));
    let total = survey.total();
    let streams = total.iter().chain(survey.streams.iter().skip(total.iter().len()));
    for finding in streams.flat_map(|stream| of_stream(survey, stream)) {
        if findings.iter().all(|known| known.problem != finding.problem) {
            findings.push(finding);
        }
    }
    if let Some(risk) = survey.revival_risk {
        findings.push(Finding { cause: Cause::FormatLevel, problem: risk.to_string() });
    }
    for status in survey.nodes.iter().map(|node| &node.status) {
        let role = if status.view.role == Part::Core { "core" } else { "edge" };
        findings.extend(status.view.problems.iter().map(|problem| Finding {
            cause: cause_on(survey, status, problem),
            problem: format!("{role} {}: {problem}", status.view.name),
        }));
    }
    findings
}

/// The cause of a cause: a lost quorum makes every node unready, and a failed disk its own node.
fn root_of(survey: &Survey, cause: Cause) -> Cause {
    let Cause::Node(node) = cause else { return cause };
    let mut statuses = survey.nodes.iter().map(|report| &report.status);
    if !survey.has_quorum() {
        Cause::Quorum
    } else if statuses.any(|status| needs_repair(status) && token_of(&status.view.name) == node) {
        Cause::Component { node, name: "replicas".to_owned() }
    } else {
        Cause::Node(node)
    }
}

fn alarm(survey: &Survey, cause: Cause, problems: &[String]) -> Alarm {
    let quoted = problems[..problems.len().min(MAX_QUOTED)].join("; ");
    let critical = cause == Cause::Quorum || problems.iter().any(|problem| reports_expiry(problem));
    let (subject, message) = match cause {
        Cause::Quorum => {
            let offline = survey.offline_cores().join(", ");
            let reason =
                if offline.is_empty() { problems[0].clone() } else { format!("no response from {offline}") };
            (QUORUM.to_owned(), format!("the core nodes have no quorum: {reason}"))
        }
        Cause::Node(node) => (node.clone(), format!("the node {node} is unavailable: {quoted}")),
        Cause::Component { node, name } => (format!("{node}/{name}"), quoted),
        Cause::Space => ("cluster/space".to_owned(), problems[0].clone()),
        Cause::MissingReplicas => ("cluster/replicas".to_owned(), problems[0].clone()),
        Cause::FormatLevel => ("cluster/format".to_owned(), quoted),
        Cause::Authority => ("cluster/ca".to_owned(), problems[0].clone()),
    };
    let kind = if is_about_certificates(&message) { "certificate" } else { "cluster" };
    Alarm { kind: kind.to_owned(), critical, subject, message, tenant: None }
}

pub(super) fn alarms(survey: &Survey) -> Vec<Alarm> {
    let mut by_cause = BTreeMap::<Cause, Vec<String>>::new();
    for Finding { cause, problem } in findings(survey) {
        // A component's own words come before their consequences.
        let is_direct = matches!(cause, Cause::Component { .. });
        let problems = by_cause.entry(root_of(survey, cause)).or_default();
        problems.insert(if is_direct { 0 } else { problems.len() }, problem);
    }
    by_cause.into_iter().map(|(cause, problems)| alarm(survey, cause, &problems)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::survey::offline_report;
    use mast_cluster::monitor::peer_id_of;
    use mast_cluster::status::{NodeHealth, NodeState, NodeView, Report};
    use mast_nats::api::ApiError;
    use serde_json::{Value, json};

    fn running(name: &str, role: Part, problems: &[&str]) -> Report {
        let problems = problems.iter().map(|problem| (*problem).to_owned()).collect();
        let view = NodeView { problems, ..NodeView::new(name, role, NodeState::Ready) };
        Report::new(NodeStatus { view, health: NodeHealth::default() }, 0)
    }

    fn dead(name: &str, role: Part) -> Report {
        offline_report(name, role, NodeState::CutOff, Some("last seen 9 s ago".to_owned()))
    }

    /// A stream that `a` leads and `b` follows.
    fn stream(third_replica: Value) -> Vec<(String, Result<Value, ApiError>)> {
        let info = json!({
            "config": { "num_replicas": 3 },
            "cluster": { "leader": "a", "replicas": [ { "name": "b", "current": true }, third_replica ] },
        });
        vec![("state".to_owned(), Ok(info))]
    }

    fn subjects(survey: &Survey) -> Vec<String> {
        alarms(survey).into_iter().map(|alarm| alarm.subject).collect()
    }

    #[test]
    fn a_stream_reports_low_space_and_missing_or_offline_replicas() {
        let info = json!({
            "config": { "name": "MAST_0", "max_bytes": 100, "num_replicas": 5 }, "state": { "bytes": 80, "messages": 3 },
            "cluster": { "leader": "a", "replicas": [
                { "name": "b", "current": false, "active": 900, "lag": 1 }, { "name": "c", "offline": true, "lag": 9 },
                { "name": "d", "current": false, "active": 0, "lag": 3 } ] },
        });
        let survey = Survey::new(Vec::new(), vec![("MAST_0".to_owned(), Ok(info))]);
        let view = &survey.streams[0];
        assert!(view.replicas.iter().map(|copy| copy.current).eq([true, false, false]));
        assert_eq!((view.leader.as_deref(), view.messages, view.replicas.len()), (Some("a"), 3, 3));
        let problems = Vec::from_iter(findings(&survey).into_iter().map(|finding| finding.problem));
        assert!(problems[0].contains("80 %") && problems[2].contains("on c"), "{problems:?}");
        assert!(problems[1].contains("4 of 5 replicas"), "{problems:?}");
        assert_eq!(problems.len(), 3);
        assert_eq!(subjects(&survey), ["c", "cluster/space", "cluster/replicas"]);
    }

    #[test]
    fn a_dead_host_is_one_cause_and_a_wrong_clock_another() {
        let surplus = "3 cores count toward the quorum, but cluster.cores has 1: c-example does not run";
        let nodes = vec![
            running("a", Part::Core, &[surplus]),
            running("b", Part::Core, &["clock: 5 s ahead"]),
            running("b", Part::Edge, &["clock: 5 s ahead"]),
            dead("c.example", Part::Core),
            dead("c.example", Part::Edge),
        ];
        let forgotten =
            json!({ "name": "Server name unknown", "peer": peer_id_of("c-example"), "offline": true });
        assert_eq!(subjects(&Survey::new(nodes, stream(forgotten))), ["c-example", "b/clock"]);
    }

    #[test]
    fn a_failed_disk_explains_its_replicas_and_a_shared_authority_is_reported_once() {
        let expiry = "certificates: cluster.tls_ca expires at noon; replace the file";
        let mut failed = running("c", Part::Core, &["cluster: standby", "replicas: the disk is full"]);
        failed.status.health.replicas = Some(ReplicaState::DiskFailed);
        let nodes = vec![running("a", Part::Core, &[expiry]), running("b", Part::Core, &[expiry]), failed];
        let survey = Survey::new(nodes, stream(json!({ "name": "c", "offline": true })));
        assert_eq!(subjects(&survey), ["c/replicas", "cluster/ca"]);
        assert!(alarms(&survey)[0].message.starts_with("core c: replicas: the disk is full"));
        assert!(alarms(&survey).iter().all(Alarm::is_of_cluster));
    }

    #[test]
    fn a_lost_quorum_is_one_critical_alarm_that_names_the_absent_nodes() {
        let nodes = vec![
            running("a", Part::Core, &["cluster: JetStream has no leader"]),
            running("a", Part::Edge, &["store: lane 0: no response"]),
            dead("b", Part::Core),
            dead("c", Part::Core),
        ];
        let alarms = alarms(&Survey::new(nodes, vec![("state".to_owned(), Err(ApiError::Nobody))]));
        let [only] = &alarms[..] else { panic!("{alarms:?}") };
        assert!(only.critical && only.subject == QUORUM && only.message.ends_with("from b, c"), "{only:?}");
    }
}
