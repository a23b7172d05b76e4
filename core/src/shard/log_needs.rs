//! Tells the store which logged messages a shard's sessions and groups still need.

use crate::context::survey::{self, Floors};
use crate::effect::Effect;
use crate::ids::TenantId;
use crate::pending::timer::Timer;
use crate::shard::Shard;
use crate::store::needs::LogNeeds;
use crate::store::position::Position;

impl Shard {
    /// Starts a pass over the sessions, unless one is running. At its end, each tenant's low-water mark (its *floor*) is
    /// reported: the log position up to which no session or group on this shard needs any message.
    pub(super) fn report_low_water_marks(&mut self) {
        self.groups.delete_memberless(&mut self.cx);
        if !self.cx.survey.is_running() {
            self.continue_survey();
        }
    }

    pub(super) fn continue_survey(&mut self) {
        match survey::step(&mut self.cx) {
            Some((head, floors)) => self.report_floors(&head, floors),
            None => self.cx.set_timer(self.cx.clients.now.mono.after_millis(1), Timer::Survey),
        }
    }

    /// `floors` are those of the sessions.
    fn report_floors(&mut self, head: &Position, mut floors: Floors) {
        // Drivers start a round of reports at ID 0, even if that tenant was deleted.
        if self.cx.tenants.is_deleted(TenantId(0)) {
            floors.insert(TenantId(0), head.clone());
        }
        for (tenant, _, own) in self.groups.floors(head) {
            if let Some(floor) = floors.get_mut(&tenant) {
                floor.lower_to(&own);
            }
        }
        for backlog in self.discards.unread() {
            if let Some(floor) = floors.get_mut(&backlog.tenant()) {
                floor.lower_to(backlog.floor());
            }
        }
        for (tenant, floor) in floors {
            self.cx.effects.push(Effect::Floor { tenant, floor });
        }
    }

    /// The driver of a single node passes this to the store with the low-water marks. `None` during a restore. It has no
    /// influence on any output.
    #[doc(hidden)]
    pub fn take_log_needs(&mut self) -> Option<LogNeeds> {
        let (head, mut needs) = survey::take_needs(&mut self.cx)?;
        self.groups.add_needs(&head, &mut needs);
        for backlog in self.discards.unread() {
            backlog.add_needs(&self.cx, &mut needs);
        }
        Some(needs)
    }
}
