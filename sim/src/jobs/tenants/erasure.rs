//! Drives the erasures.

use super::Tenants;
use super::store::{Erasure, OWN};
use mast_jobs::erasures::{Action, Event, Name, TenantState, Unfinished};
use std::time::Duration;

/// A scan finds at most this many topics, so that a deletion takes several turns.
const MAX_TOPICS: usize = 3;

fn or_timeout<T>(reply: Option<T>) -> Result<T, String> {
    reply.ok_or_else(|| "timed out".to_owned())
}

impl Tenants {
    fn handle_erasure(&mut self, node: usize, event: Event) {
        for action in self.nodes[node].erasures.handle(self.cluster.mono(), event) {
            self.perform_erasure(node, action);
        }
    }

    fn tenant_state(&self, node: usize, name: &str) -> TenantState {
        let node = &self.nodes[node];
        match node.records.id_of(name).and_then(|tenant| node.deletions.get(&tenant)) {
            _ if name == OWN => TenantState::Purged,
            Some(deletion) if deletion.awaits_erasures() => TenantState::Emptied,
            Some(_) => TenantState::Deleting,
            None => TenantState::Present,
        }
    }

    /// Those of the erasures that the node knows as unfinished.
    fn known_erasures(&self, node: usize, names: &[Name]) -> Vec<Erasure> {
        names.iter().filter_map(|name| self.nodes[node].records.erasures.get(name).copied()).collect()
    }

    pub(super) fn perform_erasure(&mut self, node: usize, action: Action) {
        if !matches!(action, Action::Observe(_)) {
            self.cluster.trace(node, format_args!("{action:?}"));
            self.cluster.tempt_fate(node);
        }
        match action {
            Action::Observe(None) => self.nodes[node].is_idle = true,
            Action::Observe(Some(pause)) => {
                self.cluster.on_node(node, pause.as_millis() as u64, move |model| {
                    let unfinished = model.nodes[node].records.erasures.iter().map(|(name, erasure)| {
                        let tenant = model.tenant_state(node, &name.tenant);
                        (name.clone(), Unfinished { requested: erasure.position, tenant })
                    });
                    let is_responsible = model.cluster.is_responsible(node);
                    model.handle_erasure(
                        node,
                        Event::Observed { unfinished: unfinished.collect(), is_responsible },
                    );
                })
            }
            Action::Scan(names) => {
                let erasures = self.known_erasures(node, &names);
                self.cluster.request(
                    node,
                    move |model| {
                        model
                            .store
                            .retained(&erasures)
                            .take(MAX_TOPICS)
                            .map(|topic| topic.to_string())
                            .collect()
                    },
                    move |model, topics| model.handle_erasure(node, Event::Scanned(or_timeout(topics))),
                );
            }
            Action::DeleteRetained(_, topics) => self.cluster.request(
                node,
                move |model| {
                    for topic in topics {
                        model.store.delete_retained(topic.parse().expect("a scan returns positions"));
                    }
                },
                move |model, reply| model.handle_erasure(node, Event::Deleted(or_timeout(reply))),
            ),
            Action::Blank(names) => self.blank(node, &names),
            Action::Finish(names) => self.finish(node, names),
        }
    }

    /// A round works on what it finds at its start, and takes a while.
    fn blank(&mut self, node: usize, names: &[Name]) {
        let positions = self.store.to_blank(&self.known_erasures(node, names));
        let removed = self.store.removed();
        let time = self.cluster.draw.range(100, 15_000);
        self.nodes[node].round_ends = self.cluster.now + time;
        let running = self.nodes.iter().filter(|node| node.round_ends > self.cluster.now).count();
        self.cluster.marks.many("two edges blanked at once", u64::from(running > 1));
        let cooldown = Duration::from_millis(if self.cluster.is_single_node() { 0 } else { time });
        self.cluster.on_node(node, time, move |model| {
            model.cluster.request(
                node,
                move |model| model.store.blank(&positions, &removed),
                move |model, reply| {
                    model.handle_erasure(node, Event::Blanked(or_timeout(reply).map(|()| cooldown)))
                },
            );
        });
    }

    /// The commit fails if the node has missed a change.
    fn finish(&mut self, node: usize, names: Vec<Name>) {
        let revision = self.nodes[node].records.revision;
        let completions = Vec::from_iter(
            names.into_iter().map(|name| (self.tenant_state(node, &name.tenant).completion(), name)),
        );
        self.cluster.request(
            node,
            move |model| {
                if model.store.records.revision != revision {
                    return Err("another change came first".to_owned());
                }
                for (completion, name) in completions {
                    model.execute(|store| store.finish(&name, completion));
                }
                Ok(())
            },
            move |model, reply| model.handle_erasure(node, Event::Finished(or_timeout(reply).flatten())),
        );
    }
}
