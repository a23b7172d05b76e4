//! What one connection takes from the limits, and how it is given back.

use super::listeners::ListenerId;
use super::{Admission, Admitted, State};
use mast_base::shares::Charge;
use mast_base::sync::lock;
use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

/// The counts that include a connection. The default is in none.
#[derive(Default)]
pub(super) struct Usage {
    listener: Option<ListenerId>,
    source: Option<IpAddr>,
    /// Set after authentication.
    tenant_charge: Option<Charge>,
}

impl Usage {
    pub fn new(listener: ListenerId, source: Option<IpAddr>) -> Usage {
        Usage { listener: Some(listener), source, tenant_charge: None }
    }

    pub fn set_charge(&mut self, charge: Charge) {
        self.tenant_charge = Some(charge);
    }

    pub fn move_to_source(&mut self, state: &mut State, source: IpAddr) {
        *state.per_source.entry(source).or_default() += 1;
        if let Some(before) = self.source.replace(source) {
            release(&mut state.per_source, &before);
        }
    }

    pub fn give_back(&mut self, admission: &Admission) {
        let Some(listener) = self.listener.take() else { return };
        let mut state = lock(&admission.state);
        state.connections -= 1;
        if let Some(source) = &self.source {
            release(&mut state.per_source, source);
        }
        state.per_listener.decrement(listener);
        drop(state);
        drop(self.tenant_charge.take());
    }
}

/// It fits into 64 bytes.
struct Established {
    admission: Arc<Admission>,
    usage: Usage,
}

impl Drop for Established {
    fn drop(&mut self) {
        self.usage.give_back(&self.admission);
    }
}

impl Admitted {
    /// Ends the handshake. The result is smaller, and counts the connection until it is dropped.
    pub fn into_permit(mut self) -> Box<dyn Send> {
        Box::new(Established {
            admission: Arc::clone(&self.admission),
            usage: std::mem::take(&mut self.usage),
        })
    }
}

/// Decrements a count, and removes its key at zero.
fn release<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}
