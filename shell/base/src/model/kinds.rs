//! The list of all kinds of admin resource. The admin state, the API, `mast apply` and the store's salvage derive from it.

/// Passes the list to another macro, in whose module the names of the types must resolve.
///
/// An entry names the stored type, and its table in the admin state. With `apply`, it can be written in the files of
/// `mast apply`, which `manifest/format.rs` in `mast-api` describes.
///
/// The entries are in reconcile order. Access control precedes listeners. Users precede tenants, or a failed login could
/// be recorded for a tenant that was already cleared. Plans precede rules and limits, which send both to the shards
/// at startup. A restored tenant opens after all its objects are applied.
#[macro_export]
macro_rules! with_resource_kinds {
    ($consumer:ident) => {
        $consumer! {
            BanObject {
                table: bans,
                stored: ResourceKind::new("ban").restricting().routes(&["/api/v1/bans"]),
                apply: Ban { order: 7, layout: Ban, owner: Either, is_slow: false },
            }
            UserObject {
                table: users,
                stored: ResourceKind::new("user")
                    .named_by_tenant()
                    .restricting()
                    .routes(&["/api/v1/tenants/{tenant}/users", "/api/v1/tenants/{tenant}/users/{user}"]),
                apply: User { order: 8, layout: Named, owner: Tenant, is_slow: false },
            }
            RotationObject {
                table: rotations,
                stored: ResourceKind::new("rotation").named_by_tenant(),
            }
            TenantObject {
                table: tenants,
                stored: ResourceKind::new("tenant")
                    .named_by_tenant()
                    .restricting()
                    .routes(&["/api/v1/tenants", "/api/v1/tenants/{tenant}"]),
                apply: Tenant { order: 2, layout: Root, owner: Tenant, is_slow: false },
            }
            PlanObject {
                table: plans,
                stored: ResourceKind::new("plan").restricting().routes(&["/api/v1/plans/{name}"]),
                apply: Plan { order: 0, layout: File, owner: Broker, is_slow: true },
            }
            AssignmentObject {
                table: assignments,
                stored: ResourceKind::new("assignment").named_by_tenant().restricting(),
                apply: Assignment { order: 1, layout: Root, owner: Tenant, is_slow: true },
            }
            SetupObject {
                table: setups,
                stored: ResourceKind::new("setup").named_by_tenant(),
            }
            EnrollmentObject {
                table: enrollments,
                stored: ResourceKind::new("enrollment").named_by_tenant(),
                apply: Enrollment { order: 20, layout: Named, owner: Either, is_slow: false },
            }
            SerialObject {
                table: serials,
                stored: ResourceKind::new("serial"),
            }
            EnrolledObject {
                table: enrolled,
                stored: ResourceKind::new("enrolled").named_by_tenant().restricting(),
            }
            RulesObject {
                table: rules,
                stored: ResourceKind::new("rules")
                    .named_by_tenant()
                    .restricting()
                    .routes(&["/api/v1/rules", "/api/v1/tenants/{tenant}/rules"]),
                apply: Rule { order: 6, layout: Rules, owner: Either, is_slow: false },
            }
            LimitObject {
                table: limits,
                stored: ResourceKind::new("limit")
                    .named_by_tenant()
                    .routes(&["/api/v1/tenants/{tenant}/limits/{name}"]),
                apply: Limit { order: 3, layout: Limit, owner: Tenant, is_slow: false },
            }
            AuthenticatorObject {
                table: authenticators,
                stored: ResourceKind::new("authenticator").restricting().routes(&["/api/v1/authenticators/{name}"]),
                apply: Authenticator { order: 11, layout: Named, owner: Broker, is_slow: true },
            }
            IdentityObject {
                table: identities,
                stored: ResourceKind::new("identity")
                    .restricting()
                    .routes(&["/api/v1/tenants/{tenant}/identity/{name}"]),
                apply: Identity { order: 12, layout: Named, owner: Tenant, is_slow: true },
            }
            ClaimObject {
                table: claims,
                stored: ResourceKind::new("claim"),
            }
            StreamObject {
                table: streams,
                stored: ResourceKind::new("stream")
                    .named_by_tenant()
                    .routes(&["/api/v1/tenants/{tenant}/streams/{name}"]),
                apply: Stream { order: 13, layout: Named, owner: Tenant, is_slow: false },
            }
            GroupObject {
                table: groups,
                stored: ResourceKind::new("group")
                    .named_by_tenant()
                    .routes(&["/api/v1/tenants/{tenant}/groups/{name}"]),
                apply: Group { order: 14, layout: Named, owner: Tenant, is_slow: true },
            }
            PresenceObject {
                table: presence,
                stored: ResourceKind::new("presence").named_by_tenant(),
                apply: Presence { order: 4, layout: Table, owner: Tenant, is_slow: false },
            }
            SparkplugObject {
                table: sparkplug,
                stored: ResourceKind::new("sparkplug").named_by_tenant(),
                apply: Sparkplug { order: 18, layout: Table, owner: Tenant, is_slow: false },
            }
            ReceiptsObject {
                table: receipts,
                stored: ResourceKind::new("receipts").named_by_tenant(),
                apply: Receipts { order: 19, layout: Table, owner: Tenant, is_slow: false },
            }
            ErasureObject {
                table: erasures,
                stored: ResourceKind::new("erasure").named_by_tenant().restricting(),
            }
            ListenerObject {
                table: listeners,
                stored: ResourceKind::new("listener"),
                apply: Listener { order: 15, layout: Named, owner: Broker, is_slow: true },
            }
            ChainObject {
                table: chains,
                stored: ResourceKind::new("chain")
                    .restricting()
                    .routes(&["/api/v1/listeners/{name}/authenticators"]),
                apply: Chain { order: 16, layout: Named, owner: Broker, is_slow: false },
            }
            ConnectorObject {
                table: connectors,
                stored: ResourceKind::new("connector")
                    .named_by_tenant()
                    .routes(&["/api/v1/tenants/{tenant}/connectors/{name}"]),
                apply: Connector { order: 17, layout: Named, owner: Tenant, is_slow: true },
            }
            SharedConnectorObject {
                table: shared_connectors,
                stored: ResourceKind::new("shared_connector").routes(&["/api/v1/connectors/{name}"]),
                apply: SharedConnector { order: 21, layout: Named, owner: Broker, is_slow: true },
            }
            MemberObject {
                table: members,
                stored: ResourceKind::new("connector_member").named_by_tenant(),
            }
            TokenObject {
                table: tokens,
                stored: ResourceKind::new("token").admin_credential(),
                apply: Token { order: 10, layout: Named, owner: Either, is_slow: false },
            }
            OperatorObject {
                table: operators,
                stored: ResourceKind::new("operator").admin_credential().routes(&["/api/v1/operators/{id}"]),
                apply: Operator { order: 9, layout: Named, owner: Either, is_slow: false },
            }
            LoginObject {
                table: logins,
                stored: ResourceKind::new("login").admin_credential(),
            }
            ServiceObject {
                table: services,
                stored: ResourceKind::new("service").routes(&["/api/v1/services/{name}"]),
                apply: Service { order: 22, layout: Named, owner: Broker, is_slow: true },
            }
            ServiceGroupObject {
                table: service_groups,
                stored: ResourceKind::new("service_group").named_by_tenant(),
            }
            BrandingObject {
                table: branding,
                stored: ResourceKind::new("branding"),
                apply: Branding { order: 5, layout: Table, owner: Broker, is_slow: false },
            }
            RestoreObject {
                table: restores,
                stored: ResourceKind::new("tenant_restore"),
            }
            MarkObject {
                table: marks,
                stored: ResourceKind::new("mark"),
            }
            AuditObject {
                table: audit,
                stored: ResourceKind::new("audit"),
            }
            DropsObject {
                table: drops,
                stored: ResourceKind::new("drops").named_by_tenant().statistics(),
            }
            RecentDropsObject {
                table: recent_drops,
                stored: ResourceKind::new("recent_drops").named_by_tenant().statistics(),
            }
            AlarmsObject {
                table: alarms,
                stored: ResourceKind::new("alarms").statistics(),
            }
        }
    };
}

macro_rules! all_kinds {
    ($($object:ident { table: $table:ident, stored: $stored:expr, $($apply:tt)* })*) => {
        pub static RESOURCE_KINDS: &[ResourceKind] = &[$($stored),*];
    };
}

with_resource_kinds!(all_kinds);

/// What code without the stored type knows about a kind.
#[derive(Clone, Copy, Debug)]
pub struct ResourceKind {
    /// The type's [`Object::KIND`](super::records::Object::KIND).
    pub name: &'static str,
    /// Names start with their tenant's, which makes a tenant's objects adjacent in the table.
    pub is_named_by_tenant: bool,
    /// The absence of an object can let a client do more.
    pub is_restricting: bool,
    /// An object gives access to the admin API, which a ban does not close.
    pub is_admin_credential: bool,
    /// The broker itself writes the objects, to record what has happened.
    is_statistics: bool,
    /// The routes that accept an object as a response describes it.
    pub routes: &'static [&'static str],
}

/// Whether objects of this kind are drop statistics or past alarms.
pub fn is_statistics(kind: &str) -> bool {
    ResourceKind::named(kind).is_some_and(|kind| kind.is_statistics)
}

impl ResourceKind {
    pub fn named(name: &str) -> Option<&'static ResourceKind> {
        RESOURCE_KINDS.iter().find(|kind| kind.name == name)
    }

    const fn new(name: &'static str) -> ResourceKind {
        ResourceKind {
            name,
            is_named_by_tenant: false,
            is_restricting: false,
            is_admin_credential: false,
            is_statistics: false,
            routes: &[],
        }
    }

    const fn named_by_tenant(self) -> ResourceKind {
        ResourceKind { is_named_by_tenant: true, ..self }
    }

    const fn restricting(self) -> ResourceKind {
        ResourceKind { is_restricting: true, ..self }
    }

    const fn admin_credential(self) -> ResourceKind {
        ResourceKind { is_admin_credential: true, ..self }
    }

    const fn statistics(self) -> ResourceKind {
        ResourceKind { is_statistics: true, ..self }
    }

    const fn routes(self, routes: &'static [&'static str]) -> ResourceKind {
        ResourceKind { routes, ..self }
    }
}
