//! Waits until a connector that was just stored or restarted has subscribed, on whichever edge runs it.

use crate::Admin;
use crate::changes::propagation;
use crate::changes::propagation::Start;
use crate::objects::connector_name::ConnectorName;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why a connector does not receive messages.
#[derive(Debug, thiserror::Error)]
pub enum ActivationError {
    #[error("{error}")]
    Refused { error: String, new_session: bool },
    #[error("it has not subscribed within {} seconds", TIMEOUT.as_secs())]
    TimedOut,
}

/// Returns once the connector has subscribed with the settings of `revision`, or of a later one.
pub async fn activate(
    admin: &Arc<Admin>,
    name: &ConnectorName,
    revision: u64,
) -> Result<(), ActivationError> {
    let deadline = Instant::now() + TIMEOUT;
    // The first failure may predate the request, so this node makes one attempt of its own.
    let (mut restarted, mut created_session) = (false, false);
    while Instant::now() < deadline {
        admin.connectors.ready(|other| other == name).await;
        let mut start = admin.connectors.start_of(name);
        if start == Start::Standby {
            let others = propagation::confirm(admin, revision..=revision, Some(name)).await;
            let unknown = if others.lagging.is_empty() { Start::Standby } else { Start::Pending };
            start = others.starts.into_iter().find(|start| *start != Start::Standby).unwrap_or(unknown);
        }
        created_session |= matches!(start, Start::Failed { new_session: true, .. });
        match start {
            Start::Subscribed => return Ok(()),
            Start::Standby | Start::Failed { .. } if !restarted => {
                admin.connectors.restart(admin, name);
                restarted = true;
            }
            Start::Failed { error, .. } => {
                return Err(ActivationError::Refused { error, new_session: created_session });
            }
            Start::Standby | Start::Pending => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
    Err(ActivationError::TimedOut)
}
