//! Applies a service's `ack_timeout` to the backend as a whole, and to each of its tenants.

use super::Relay;
use super::links::LinkId;
use crate::codec::{Reason, Violation};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;

impl Relay {
    /// The names of the tenants whose messages have timed out since the previous call.
    pub fn take_timed_out_tenants(&mut self) -> BTreeSet<Box<str>> {
        core::mem::take(&mut self.timed_out)
    }

    /// A tenant that times out loses its link, so that its group delivers the messages again. The others are not interrupted.
    pub(super) fn check_acknowledgements(&mut self, now: Mono) -> Result<(), Violation> {
        let timeout_ms = self.options.ack_timeout_ms;
        if self.backend.has_timed_out(now, timeout_ms) {
            let messages = self.backend.window.abandon(|_| true);
            self.trials.failed(&messages, true);
            for message in messages {
                self.report_timeout(message.link);
            }
            let why = "no message was acknowledged within the service's ack_timeout";
            return Err(Violation::new(Reason::ADMINISTRATIVE_ACTION, why, ""));
        }
        let is_reading = !self.awaits_tenants();
        let mut messages = self.backend.window.expire(now, timeout_ms, is_reading);
        // The backend has had too little time for the others.
        messages.retain(|message| message.skipped.is_some());
        self.trials.failed(&messages, true);
        for link in BTreeSet::from_iter(messages.iter().map(|message| message.link)) {
            self.report_timeout(link);
            self.drop_link(now, link);
        }
        if self.backend.window.is_exhausted() {
            let why = "messages that exceeded the service's ack_timeout take most of the Receive Maximum";
            return Err(Violation::new(Reason::ADMINISTRATIVE_ACTION, why, ""));
        }
        Ok(())
    }

    pub(super) fn report_timeout(&mut self, link: LinkId) {
        if let Some((id, _)) = self.links.owner(link)
            && let Some(tenant) = self.members.tenant(id)
        {
            self.timed_out.insert(tenant.name.clone());
        }
    }
}
