//! Tells a shard whether to add origins, and which QoS 0 messages to store.

use crate::driver::Driver;
use mast_core::intake::Intake;
use std::sync::Arc;

/// What the shard was last told.
#[derive(Default)]
pub(super) struct Applied {
    settings: Arc<Intake>,
    adds_origin: bool,
}

impl Driver {
    /// Follows the admin layer's settings and the cluster's format level, which never falls once all edges support it.
    pub(super) fn apply_intake(&mut self) {
        let settings = self.setup.mailboxes[usize::from(self.setup.shard.0)].intake();
        let adds_origin = self.intake.adds_origin || self.store.accepts_origin();
        if Arc::ptr_eq(&settings, &self.intake.settings) && adds_origin == self.intake.adds_origin {
            return;
        }
        let (mut intake, now) = (Intake::clone(&settings), self.now());
        intake.set_origin(adds_origin);
        self.shard.set_intake(now, intake);
        self.intake = Applied { settings, adds_origin };
    }
}
