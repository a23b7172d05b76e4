//! The released names of renamed methods. Each forwards to the current name, which new code should use.

use super::handshake::Handshaker;
use super::{Accepted, ActiveConfig};
use mast_config::Listener;
use mast_net::listen::admission::Admitted;
use std::sync::Arc;

impl Handshaker {
    /// The released name of [`Self::run`].
    pub async fn greet(
        self: Arc<Self>,
        accepted: Accepted,
        admitted: Admitted,
        listener: Arc<Listener>,
        active: Arc<ActiveConfig>,
    ) {
        self.run(accepted, admitted, listener, active).await;
    }
}
