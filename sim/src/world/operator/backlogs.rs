//! Purges and rewinds. Every running shard gets the request, and the one that has the session or leads the group acts.

use super::TENANT_ID;
use crate::interventions::backlogs::Kind;
use crate::scenario::declared::FILTER;
use crate::world::World;
use crate::world::store::ShardInput;
use mast_core::admin_request::inspect::{GroupAction, Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::shard::input::Input;
use mast_core::time::Wall;

/// Tenant deletions use the lower request tokens.
pub const FIRST_TOKEN: u64 = 256;

fn group_request(group: &str, action: GroupAction) -> Inspection {
    Inspection::Group { tenant: TENANT_ID, name: group.into(), filter: FILTER.into(), action }
}

impl World {
    pub(super) fn purge_session(&mut self, client: &str) {
        self.request_change(
            Kind::Purge,
            client,
            &Inspection::Purge { tenant: TENANT_ID, client: client.into() },
        );
    }

    pub(super) fn purge_group(&mut self, group: &str) {
        self.request_change(Kind::Purge, group, &group_request(group, GroupAction::Purge));
    }

    pub(super) fn rewind(&mut self, group: &str, ms: u64) {
        let action = GroupAction::Rewind(Wall(self.clock().wall.0.saturating_sub(ms)));
        let since = (self.now / 1000).saturating_sub(ms) * 1000;
        self.request_change(Kind::Rewind { since }, group, &group_request(group, action));
    }

    fn request_change(&mut self, kind: Kind, receiver: &str, request: &Inspection) {
        let running = Vec::from_iter((0..self.shards()).filter(|shard| self.locate(*shard).is_some()));
        if running.is_empty() {
            return;
        }
        let index = self.tracker.interventions.backlogs.begin(kind, receiver, running.clone(), self.now);
        for shard in running {
            let input = Input::AdminRequest {
                token: FIRST_TOKEN + index as u64,
                request: AdminRequest::Inspect(request.clone()),
            };
            self.send_input(ShardInput { shard, input });
        }
    }

    pub(in crate::world) fn change_done(&mut self, shard: u16, token: u64, response: &AdminResponse) {
        let change = self.tracker.interventions.backlogs.get_mut((token - FIRST_TOKEN) as usize);
        change.stop_waiting_for(shard, self.now);
        match response {
            AdminResponse::Done => self.marks.hit("a group was rewound"),
            AdminResponse::Inspected(Inspected::Purged(counts)) => {
                change.purged += counts.dropped;
                if self.scenario.groups().any(|group| group == change.receiver) {
                    self.marks.many("a group's message was purged", counts.dropped);
                } else {
                    self.marks.many("a session's message was purged", counts.dropped);
                }
            }
            _ => return,
        }
        change.confirmed = Some(self.now);
        let text = format!("shard {shard} confirms {change:?}");
        self.remark(text);
    }
}
