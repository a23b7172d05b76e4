//! Decides whether a tenant switch is on, and what turns it on.

use super::State;
use mast_base::model::switches::*;
use mast_config::Config;

/// What turns a switch on. If several do, the first one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwitchSource {
    File,
    Plan,
    Store,
}

macro_rules! define_is_stored {
    ($($switch:ident { object: $object:ident, $($columns:tt)* })*) => {
        fn is_stored(state: &State, switch: Switch, tenant: &str) -> bool {
            match switch {
                $(Switch::$switch => state.get::<$object>(&[tenant]).is_some(),)*
            }
        }
    };
}

mast_base::with_switches!(define_is_stored);

/// The configuration file has no table for the other switches.
fn is_configured(config: &Config, switch: Switch, tenant: &str) -> bool {
    switch == Switch::Presence && config.declared.presence.contains(tenant)
}

impl State {
    /// `None` if the switch is off for the tenant.
    pub fn switch_source(&self, config: &Config, switch: Switch, tenant: &str) -> Option<SwitchSource> {
        if is_configured(config, switch, tenant) {
            Some(SwitchSource::File)
        } else if self.plan_of(tenant).is_some_and(|plan| plan.has_switch(switch)) {
            Some(SwitchSource::Plan)
        } else {
            is_stored(self, switch, tenant).then_some(SwitchSource::Store)
        }
    }
}
