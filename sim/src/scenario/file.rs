//! Reads and validates scenario files, whether written by hand or saved by the simulator.

use super::{Fault, Op, Scenario};
use mast_core::topic;
use std::collections::BTreeSet;

/// Maximum length of a run, ms: one week of simulated time.
const MAX_DURATION_MS: u64 = 7 * 24 * 3_600_000;

impl Scenario {
    /// Formats the scenario as indented JSON with one line for each object in an array, such as an operation.
    ///
    /// # Errors
    /// If serialization fails.
    pub fn to_json(&self) -> Result<String, String> {
        let pretty = serde_json::to_string_pretty(self).map_err(|e| e.to_string())?;
        let mut json = String::new();
        // The indentation of the array element whose lines are being joined.
        let mut element = None;
        for line in pretty.lines() {
            let text = line.trim_start();
            let indent = line.len() - text.len();
            json.push_str(if element.is_some() { text } else { line });
            if element == Some(indent) {
                element = None;
            } else if element.is_none() && text == "{" && indent > 0 {
                element = Some(indent);
            }
            json.push(if element.is_some() { ' ' } else { '\n' });
        }
        Ok(json)
    }

    /// Parses and validates a scenario in JSON.
    ///
    /// # Errors
    /// If the scenario is invalid, or part of it would have no effect.
    pub fn read(text: &str) -> Result<Scenario, String> {
        let scenario: Scenario = serde_json::from_str(text).map_err(|e| e.to_string())?;
        let Scenario { topology, calm_at_ms, .. } = &scenario;
        let (clients, tenants, nodes) = (topology.clients.len(), topology.tenants, topology.nodes);
        if let Some(spec) = topology.clients.iter().find(|spec| spec.tenant >= tenants) {
            return Err(format!(
                "client {:?} belongs to tenant {}, but the scenario has {tenants} tenants",
                spec.name, spec.tenant
            ));
        }
        let counts = [("nodes", nodes), ("shards", topology.shards), ("tenants", tenants.into())]
            .map(|(name, n)| (name, n > 0));
        let chunk =
            [("chunk", scenario.world.chunk > 0), ("socket_buffer", scenario.world.socket_buffer > 0)];
        if let Some((name, _)) = counts.into_iter().chain(chunk).find(|(_, is_positive)| !is_positive) {
            return Err(format!("`{name}` must be greater than 0"));
        }
        if *calm_at_ms > MAX_DURATION_MS {
            return Err(format!("`calm_at_ms` is {calm_at_ms}, but the maximum is {MAX_DURATION_MS}"));
        }
        if let Some(joint) = &scenario.joint {
            if nodes < 2 || topology.partitions == 0 {
                return Err("`joint` needs at least two nodes and one partition".to_owned());
            }
            if joint.recreated_tenant.is_some_and(|tenant| u16::from(tenant) + 2 != u16::from(tenants)) {
                return Err("`recreated_tenant` must be the second to last tenant".to_owned());
            }
        }
        let mut names = BTreeSet::new();
        if let Some(duplicate) = topology.clients.iter().find(|spec| !names.insert((spec.tenant, &spec.name)))
        {
            return Err(format!("duplicate client {:?} in tenant {}", duplicate.name, duplicate.tenant));
        }
        let unknown_client =
            |client: usize| format!("unknown client {client}: there are {clients}, numbered from 0");
        let too_late = |at_ms: u64| format!("the event at {at_ms} ms is after `calm_at_ms` ({calm_at_ms})");
        for op in &scenario.ops {
            if op.client >= clients {
                return Err(unknown_client(op.client));
            }
            if op.at_ms > *calm_at_ms {
                return Err(too_late(op.at_ms));
            }
            validate_op(&op.op).map_err(|why| format!("at {} ms: {why}", op.at_ms))?;
        }
        for fault in &scenario.faults {
            if fault.at_ms > *calm_at_ms {
                return Err(too_late(fault.at_ms));
            }
            match fault.fault {
                Fault::StandStill { client, .. } | Fault::Link { client, .. } if client >= clients => {
                    return Err(unknown_client(client));
                }
                _ if fault.fault.needs_joint() && scenario.joint.is_none() => {
                    return Err(format!("{:?} needs `joint`", fault.fault));
                }
                Fault::Operator(_) if scenario.joint.is_some() => {
                    return Err(format!("{:?} cannot be combined with `joint`", fault.fault));
                }
                Fault::SendAway { node, .. } if node >= nodes => {
                    return Err(format!("unknown node {node}: there are {nodes}, numbered from 0"));
                }
                _ => {}
            }
        }
        Ok(scenario)
    }

    /// A copy without one client and its operations and faults. Later clients are renumbered.
    #[must_use]
    pub fn without(&self, client: usize) -> Scenario {
        let mut scenario = self.clone();
        scenario.topology.clients.remove(client);
        scenario.ops.retain(|op| op.client != client);
        scenario.faults.retain_mut(|timed| timed.fault.client_mut().is_none_or(|of| *of != client));
        let renumber = |of: &mut usize| *of -= usize::from(*of > client);
        scenario.ops.iter_mut().for_each(|op| renumber(&mut op.client));
        scenario.faults.iter_mut().filter_map(|timed| timed.fault.client_mut()).for_each(renumber);
        scenario
    }
}

/// Rejects an operation that the broker would have to refuse, because model clients expect a response. To send invalid
/// MQTT, use [`Op::Raw`] with a raw client.
fn validate_op(op: &Op) -> Result<(), String> {
    let qos = |qos: u8| if qos > 2 { Err(format!("`qos` must be 0, 1 or 2, not {qos}")) } else { Ok(()) };
    match op {
        Op::Publish { topic, qos: of, .. } | Op::PublishDelayed { topic, qos: of, .. } => {
            qos(*of)?;
            topic::check_name(topic, &topic::Limits::default())
                .map_err(|why| format!("topic {topic:?}: {why:?}"))
        }
        Op::Connect { will: Some(will), .. } => qos(will.qos),
        Op::Subscribe { filters, .. } => filters.iter().try_for_each(|filter| qos(filter.qos)),
        _ => Ok(()),
    }
}
