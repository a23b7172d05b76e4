//! Settings that are newer than the released [`Config`](super::Config). Programs can construct that struct, so it cannot
//! gain a field. They travel in one whose type those programs cannot name.

use super::connector::Connectors;
use super::share_limits::ShareLimits;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

/// Add new settings here.
#[derive(Debug, Clone, PartialEq)]
pub struct Additions {
    /// The weights and reservations in `[tenant.<name>.limits]`, by tenant.
    pub share_limits: BTreeMap<String, ShareLimits>,
    pub messages: super::messages::Messages,
    pub usage: super::usage::Usage,
    pub listener_clients: BTreeMap<String, super::listener_clients::ListenerClients>,
    /// The rule lists as they were written, by tenant. The node's is under `None`.
    pub rule_keys: BTreeMap<Option<String>, Vec<super::rules::RuleKeys>>,
    pub declared: super::declared::Declarations,
}

/// The section `[connectors]`, and the [`Additions`].
#[derive(Debug, Clone, PartialEq)]
pub struct ConnectorsAndAdditions(pub(super) Connectors, pub(super) Additions);

impl Deref for ConnectorsAndAdditions {
    type Target = Connectors;

    fn deref(&self) -> &Connectors {
        &self.0
    }
}

impl DerefMut for ConnectorsAndAdditions {
    fn deref_mut(&mut self) -> &mut Connectors {
        &mut self.0
    }
}

impl super::Config {
    #[doc(hidden)]
    pub const fn additions(&self) -> &Additions {
        &self.connector_limits.1
    }
}
