//! Strains a scenario's storage: a store that stays full, an outage beyond every retention, small byte limits and delayed publishes.

use super::{ClientSpec, Fault, FilterSpec, Op, Role, Scenario, TimedFault, TimedOp};
use crate::draw::{Draw, Stream};

const DAY_MS: u64 = 24 * 3_600_000;
/// mast's own retention by default.
const RETENTION_MS: u64 = 7 * DAY_MS;
/// The interval of the generated MQTT 5 sessions that last for a whole run.
const LONG_EXPIRY_SECS: u32 = 100_000;

impl Scenario {
    /// The same scenario with a full store, a long outage and delayed publishes. Half of them also get a small byte limit.
    #[must_use]
    pub fn strained(mut self) -> Scenario {
        let draw = &mut Draw::of(self.seed, Stream::Strain);
        let full = Fault::StoreFull { ms: draw.range(500, 8_000) };
        self.faults.push(TimedFault { at_ms: draw.range(1_500, self.calm_at_ms), fault: full });
        self.add_outage(draw);
        self.add_delayed_publishes(draw);
        if draw.chance(50) && !self.knobs.offline_refuse_new {
            self.knobs.offline_bytes = Some(draw.range(500, 8_000));
        }
        self.ops.sort_by_key(|op| op.at_ms);
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    fn add_outage(&mut self, draw: &mut Draw) {
        let outage = Fault::Outage { ms: draw.range(RETENTION_MS + DAY_MS, 90 * DAY_MS) };
        self.faults.push(TimedFault { at_ms: draw.range(2_000, self.calm_at_ms), fault: outage });
        if let Some(joint) = &mut self.joint {
            joint.max_age_ms = RETENTION_MS;
        }
        // A client's own interval would end during the outage. Most ask for a session that only mast's retention can end.
        for spec in &mut self.topology.clients {
            if spec.expiry_secs == LONG_EXPIRY_SECS && (spec.role == Role::Observer || draw.chance(80)) {
                spec.expiry_secs = u32::MAX;
            }
        }
    }

    fn add_delayed_publishes(&mut self, draw: &mut Draw) {
        self.knobs.emqx_prefixes = true;
        // They would become due long after the run.
        self.faults.retain(|timed| !matches!(timed.fault, Fault::SetClock { by_ms } if by_ms < 0));
        let clients = &mut self.topology.clients;
        let Some(observer) = clients.iter().find(|spec| spec.role == Role::Observer).cloned() else { return };
        let publisher = clients.len();
        let receiver = publisher + 1;
        for name in ["scheduler", "scheduled"] {
            clients.push(ClientSpec { name: name.to_owned(), role: Role::Any, ..observer.clone() });
        }
        let mut add = |at_ms, client, op| self.ops.push(TimedOp { at_ms, client, op });
        let filter = "b/later/+".to_owned();
        let filter = FilterSpec { filter, qos: 2, no_local: false, rap: false, retain_handling: 2 };
        add(0, publisher, Op::Connect { clean: false, will: None });
        add(0, receiver, Op::Connect { clean: false, will: None });
        add(800, receiver, Op::Subscribe { filters: vec![filter], id: 0 });
        for _ in 0..draw.range(3, 30) {
            let delay_secs = *draw.pick(&[1, 2, 5, 10]);
            // One topic for each delay, so that a topic's messages keep their order.
            let topic = format!("b/later/{delay_secs}");
            let publish = Op::PublishDelayed { topic, qos: draw.range(1, 2) as u8, delay_secs };
            add(draw.range(1_000, self.calm_at_ms), publisher, publish);
        }
    }
}
