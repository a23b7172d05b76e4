//! Fits [`Settings`] into the released [`Config`]. Programs pass a `Config` from loading to serving, so it has to hold
//! every setting, yet it cannot gain a field. `connector_limits` has a type that they cannot name, so that type can change.

use crate::Config;
use crate::connector::Connectors;
use crate::settings::Settings;
use std::ops::{Deref, DerefMut};

/// Shows released programs only the section `[connectors]`.
#[derive(Debug, Clone, PartialEq)]
pub struct ConnectorLimits(pub(crate) Settings);

impl Deref for ConnectorLimits {
    type Target = Connectors;

    fn deref(&self) -> &Connectors {
        &self.0.connectors
    }
}

impl DerefMut for ConnectorLimits {
    fn deref_mut(&mut self) -> &mut Connectors {
        &mut self.0.connectors
    }
}

impl Config {
    pub const fn settings(&self) -> &Settings {
        &self.connector_limits.0
    }
}
