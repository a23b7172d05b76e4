//! Keeps the connectors of a restored copy from their targets, where they would repeat the original's messages and take over its
//! sessions. They collect their backlog meanwhile, like disabled ones.

use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use crate::objects::connectors::ConnectorObject;
use crate::objects::shared_connectors::SharedConnectorObject;
use crate::state::State;
use mast_base::model::problem::Problem;
use mast_base::model::records::MarkObject;
use mast_config::connector::ConnectorType;
use mast_connector::Target;
use std::sync::Arc;

impl State {
    /// The default if none is stored.
    pub(crate) fn mark(&self) -> MarkObject {
        self.get::<MarkObject>(&[]).map(|stored| stored.value.clone()).unwrap_or_default()
    }

    pub fn holds_connectors(&self) -> bool {
        self.marks.values().any(|mark| mark.value.holds_connectors)
    }
}

fn leaves_the_broker(target: &Target) -> bool {
    target.connector.kind != ConnectorType::Local
}

/// Disables those of the targets that are held.
pub(super) fn apply<'a>(admin: &Admin, targets: impl Iterator<Item = &'a mut Target>) {
    if admin.state().holds_connectors() {
        for target in targets.filter(|target| leaves_the_broker(target)) {
            Arc::make_mut(&mut target.connector).keys.enabled = false;
        }
    }
}

/// Whether this node has a connector that is held.
pub fn has_any(admin: &Admin) -> bool {
    let is_holding = admin.state().holds_connectors();
    is_holding && admin.connectors.list(|_| true).iter().any(|(target, _)| leaves_the_broker(target))
}

/// Lets the connectors run. Call it only within [`Admin::change`].
pub async fn release(admin: &Admin, who: &str) -> Result<(), Problem> {
    let mark = admin.state().get::<MarkObject>(&[]).map(|stored| stored.value.clone());
    let Some(mark) = mark.filter(|mark| mark.holds_connectors) else { return Ok(()) };
    let mut batch = admin.batch(who);
    batch.note("start", "connectors".to_owned(), None)?;
    batch.put_unaudited(MarkObject { holds_connectors: false, ..mark })?;
    admin.commit(batch).await.map(drop)
}

impl Resource for MarkObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        // Any other cause reaches the connectors anyway.
        if cause.changed::<Self>().is_empty() {
            return Ok(());
        }
        let own = ConnectorObject::reconcile(admin, cause).await;
        own.and(SharedConnectorObject::reconcile(admin, cause).await)
    }
}
