//! Tenant switches as resources, and their tables in the files of tenants and plans.

use super::declarable::{Declarable, Mistakes, Wanted, spec_of, typed};
use super::format::Spec;
use crate::switches::{SwitchSpec, check_change, source_of};
use mast_admin::Admin;
use mast_admin::state::switches::SwitchSource;
use mast_base::model::switches::*;
use serde_json::{Map, Value, json};

/// The meaning of a table without `enabled`. Presence has the same default as in the configuration file.
fn default_of(switch: Switch) -> Option<bool> {
    (switch == Switch::Presence).then_some(false)
}

/// Whether a switch's table turns it on.
pub(super) fn parse(switch: Switch, spec: &Spec) -> Result<bool, Mistakes> {
    match default_of(switch) {
        Some(default) if spec.is_empty() => Ok(default),
        Some(_) | None => Ok(typed::<SwitchSpec>(spec, &json!({ "enabled": true }))?.enabled),
    }
}

/// The JSON Schema of each key of a switch's table.
pub(super) fn properties(switch: Switch) -> Map<String, Value> {
    let mut enabled = json!({ "type": "boolean", "description": format!("{}.", switch.help()) });
    if let Some(default) = default_of(switch) {
        enabled["default"] = json!(default);
    }
    Map::from_iter([("enabled".to_owned(), enabled)])
}

/// A stored object means that the switch is on. The result's tenant is empty if it is off.
fn build_object<T: SwitchObject>(wanted: &Wanted<'_>) -> Result<T, Mistakes> {
    let enabled = parse(T::SWITCH, &wanted.spec)?;
    check_change(wanted.caller, T::SWITCH, &wanted.tenant(), enabled)?;
    Ok(T::of(if enabled { wanted.tenant() } else { String::new() }))
}

macro_rules! declare_switches {
    ($($switch:ident { object: $object:ident, $($columns:tt)* })*) => {
        $(impl Declarable for $object {
            fn spec(&self) -> Spec {
                spec_of(&SwitchSpec { enabled: true })
            }

            async fn build(wanted: &Wanted<'_>, _: Option<&Self>) -> Result<Self, Mistakes> {
                build_object(wanted)
            }

            fn is_exported(&self, admin: &Admin) -> bool {
                source_of(admin, Switch::$switch, &self.tenant) != Some(SwitchSource::File)
            }

            fn is_void(&self, _: &Admin) -> bool {
                self.tenant.is_empty()
            }
        })*
    };
}

mast_base::with_switches!(declare_switches);
