//! The table of tenant switches: the features that are either on or off for a tenant. Their stored objects, routes, tables in
//! the files of `mast apply` and command-line flags derive from it. docs/development.md explains how to add one.

use super::records::Object;
use mast_core::policy::TenantPolicy;
use serde::{Deserialize, Serialize};

/// Passes the table to another macro.
///
/// | Column | Meaning |
/// | --- | --- |
/// | `object` | The stored type. A tenant has such an object while it has turned the switch on. |
/// | `name` | The stored kind, the field of `TenantPolicy`, the end of the route, the table in a file, and the flag |
/// | `subject` | How an error names the switch |
/// | `help` | The help of the flag of `mast tenant set` |
/// | `plan_help` | The same for `mast plan set`. `None` if no plan can have the switch. |
/// | `get`, `put` | The OpenAPI operation's ID and summary |
/// | `request` | The schema of the body, and the description of its field |
/// | `response` | The request's schema, or a new one that also has `owner`, with that field's description |
#[macro_export]
macro_rules! with_switches {
    ($consumer:ident) => {
        $consumer! {
            Presence {
                object: PresenceObject,
                name: presence,
                subject: "presence",
                help: "Keep a retained `$presence/CLIENT` message for each client",
                plan_help: Some("Keep a retained `$presence/CLIENT` message for each client of its tenants"),
                get: read_presence "Shows whether a tenant's clients have presence messages.",
                put: put_presence "Turns presence on or off, including for the clients that are connected.",
                request: PresenceChange,
                response: PresenceView {
                    owner: "`file`: the configuration turns it on. `plan`: the tenant's plan does. `store`: this API can change it."
                },
            }
            Receipts {
                object: ReceiptsObject,
                name: receipts,
                subject: "the receipts setting",
                help: "Publish the outcome of each command on `$receipts/CLIENT`",
                plan_help: Some("Publish the outcome of each command in its tenants on `$receipts/CLIENT`"),
                get: read_receipts "Shows whether a tenant's commands get receipts.",
                put: put_receipts "Turns receipts on or off. Commands that were published earlier get none.",
                request: ReceiptsChange {
                    enabled: "Publishes the outcome of each command on `$receipts/CLIENT`, and reserves those topics."
                },
                response: ReceiptsView { owner: "`plan`: the tenant's plan turns them on. `store`: this API can change it." },
            }
            Sparkplug {
                object: SparkplugObject,
                name: sparkplug,
                subject: "Sparkplug awareness",
                help: "Keep Sparkplug birth certificates under `$sparkplug/certificates/`",
                plan_help: None,
                get: read_sparkplug "Shows whether the broker is Sparkplug aware for a tenant.",
                put: put_sparkplug "Turns Sparkplug awareness on or off. Existing certificates stay.",
                request: Sparkplug { enabled: "Retains each NBIRTH and DBIRTH under `$sparkplug/certificates/`." },
                response: Sparkplug,
            }
        }
    };
}

/// The stored object that turns a switch on for a tenant.
pub trait SwitchObject: Object + Send + 'static {
    const SWITCH: Switch;

    fn of(tenant: String) -> Self;
}

macro_rules! define_switches {
    ($($switch:ident {
        object: $object:ident,
        name: $name:ident,
        subject: $subject:literal,
        help: $help:literal,
        plan_help: $plan_help:expr,
        $($api:tt)*
    })*) => {
        /// A row of the table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Switch {
            $($switch,)*
        }

        impl Switch {
            pub const ALL: [Switch; [$($subject),*].len()] = [$(Switch::$switch),*];

            pub const fn name(self) -> &'static str {
                match self {
                    $(Switch::$switch => stringify!($name),)*
                }
            }

            pub const fn subject(self) -> &'static str {
                match self {
                    $(Switch::$switch => $subject,)*
                }
            }

            pub const fn help(self) -> &'static str {
                match self {
                    $(Switch::$switch => $help,)*
                }
            }

            pub const fn plan_help(self) -> Option<&'static str> {
                match self {
                    $(Switch::$switch => $plan_help,)*
                }
            }

            pub fn set_in(self, policy: &mut TenantPolicy, enabled: bool) {
                match self {
                    $(Switch::$switch => policy.$name = enabled,)*
                }
            }
        }

        $(
            #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
            pub struct $object {
                pub tenant: String,
            }

            impl Object for $object {
                const KIND: &'static str = stringify!($name);

                fn name(&self) -> Vec<String> {
                    vec![self.tenant.clone()]
                }

                fn tenant(&self) -> Option<&str> {
                    Some(&self.tenant)
                }
            }

            impl SwitchObject for $object {
                const SWITCH: Switch = Switch::$switch;

                fn of(tenant: String) -> Self {
                    Self { tenant }
                }
            }
        )*
    };
}

with_switches!(define_switches);

impl Switch {
    pub fn named(name: &str) -> Option<Switch> {
        Switch::ALL.into_iter().find(|switch| switch.name() == name)
    }

    /// Whether a plan can turn it on.
    pub const fn is_in_plans(self) -> bool {
        self.plan_help().is_some()
    }
}
