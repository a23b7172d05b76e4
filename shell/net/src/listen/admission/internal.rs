//! Admits the broker's own clients. They need no descriptor and no handshake, so the limits on connections do not apply.
//! Whatever opens them bounds their number.

use super::listeners::ListenerId;
use super::{Admission, Refusal};
use mast_base::sync::lock;
use mast_core::ids::TenantId;
use std::sync::Arc;

/// Lists a connection in `mast_connections_open` until it is dropped.
struct Listed {
    admission: Arc<Admission>,
    listener: ListenerId,
}

impl Drop for Listed {
    fn drop(&mut self) {
        lock(&self.admission.state).per_listener.decrement(self.listener);
    }
}

impl Admission {
    /// Fails only for lack of memory. `source` takes the place of a listener's name. Keep the result with the connection.
    pub fn admit_internal(
        self: &Arc<Self>,
        source: &Arc<str>,
        tenant: TenantId,
    ) -> Result<Box<dyn Send>, Refusal> {
        if self.pressure.refuses_tenant(tenant) && self.pressure.refuses() {
            return Err(self.refuse(Refusal::Memory));
        }
        let listener = lock(&self.state).per_listener.increment(source);
        Ok(Box::new(Listed { admission: Arc::clone(self), listener }))
    }
}
