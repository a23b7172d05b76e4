//! The core node that trims the log in some runs. In the others, edges do, as with an external NATS.

use super::Joint;
use crate::jetstream::{CoreNode, LinkId};
use std::time::Duration;

impl Joint {
    /// The core's links follow those of the edges.
    fn core_links(&self) -> [LinkId; 2] {
        [0, 1].map(|offset| LinkId(self.edges.len() + offset))
    }

    /// Kills the core's process if it is running, and starts it after `down_ms`.
    pub(super) fn restart_core(&mut self, down_ms: u64) {
        let (model, links, clock) = (self.model.clone(), self.core_links(), self.clock());
        if let Some(previous) = self.core.take() {
            previous.abort();
            links.into_iter().for_each(|link| model.edit().kill(link));
        }
        self.core = Some(self.runtime.spawn(async move {
            tokio::time::sleep(Duration::from_millis(down_ms)).await;
            let _core = CoreNode::start(&model, links, clock);
            std::future::pending().await
        }));
    }
}
