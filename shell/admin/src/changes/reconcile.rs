//! Brings the running node in line with the stored admin resources. Startup, API requests, changes from other nodes,
//! tenant deletion and reload all go through `Admin::reconcile`, in the order of `with_resource_kinds!`.

use crate::Admin;
use crate::node::policies::limits_from;
use crate::objects::kinds::*;
use crate::state::Kind;
use futures_util::future::BoxFuture;
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, kind_of, parts_of};
use mast_core::store::key::Key;
use mast_core::tenant::limits::Row;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Why resources are reconciled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause<'a> {
    /// The shards run, but no listener is open yet.
    Startup,
    /// The node starts accepting clients.
    Ready,
    /// Files may have changed. Stored state has not, but an admin change may run concurrently.
    Reload,
    /// This node committed these keys.
    Local(&'a [Key]),
    /// Other nodes committed these keys.
    Remote(&'a [Key]),
    /// This node deleted the last record of this tenant. Each commit of the deletion was also a [`Cause::Local`].
    TenantDeleted(&'a str),
}

impl<'a> Cause<'a> {
    /// Whether the stored state may differ from what the node last applied.
    pub fn changes_state(self) -> bool {
        !matches!(self, Cause::Ready | Cause::Reload)
    }

    /// A commit affects only the kinds that it wrote. Every other cause affects all kinds.
    pub fn affects<T: Object>(self) -> bool {
        self.keys().is_none_or(|keys| keys.iter().any(|key| kind_of(key) == Some(T::KIND)))
    }

    /// Names of the objects that a commit wrote or deleted.
    pub fn changed<T: Object>(self) -> Vec<Vec<String>> {
        let parts = self.keys().unwrap_or_default().iter().filter_map(parts_of);
        parts.filter(|(kind, _)| *kind == T::KIND).map(|(_, name)| name).collect()
    }

    /// Names of the objects that a commit deleted.
    pub fn deleted<T: Kind>(self, admin: &Admin) -> Vec<Vec<String>> {
        let state = admin.state();
        self.changed::<T>().into_iter().filter(|name| !T::table(&state).contains_key(name)).collect()
    }

    fn keys(self) -> Option<&'a [Key]> {
        match self {
            Cause::Local(keys) | Cause::Remote(keys) => Some(keys),
            Cause::Startup | Cause::Ready | Cause::Reload | Cause::TenantDeleted(_) => None,
        }
    }
}

/// A kind in the registry.
pub(crate) trait Resource: Kind {
    /// Applies the stored objects of this kind. It must be idempotent, because a failed pass may be repeated.
    /// Checks that can reject a request belong in the handler, before the commit.
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem>;
}

macro_rules! reconcile_kinds {
    ($($kind:ident $properties:tt)*) => {
        impl Admin {
            /// Reconciles every affected kind, even after one fails, and returns the first error.
            pub fn reconcile<'a>(self: &'a Arc<Admin>, cause: Cause<'a>) -> BoxFuture<'a, Result<(), Problem>> {
                Box::pin(async move {
                    let mut result = Ok(());
                    $(if cause.affects::<$kind>() {
                        result = result.and(<$kind>::reconcile(self, cause).await);
                    })*
                    if cause.changes_state() {
                        result = result.and(self.admit_ready_tenants().await);
                    }
                    result
                })
            }
        }
    };
}

mast_base::with_resource_kinds!(reconcile_kinds);

/// For kinds that are read from the state on each use and so have nothing to apply.
macro_rules! read_on_demand {
    ($($kind:ty),*) => {
        $(impl Resource for $kind {
            async fn reconcile(_: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
                Ok(())
            }
        })*
    };
}

read_on_demand!(AuditObject, DropsObject, RecentDropsObject);
read_on_demand!(BrandingObject, AlarmsObject);

impl Resource for LimitObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        let is_share =
            |name: &Vec<String>| name.last().and_then(|name| Row::named(name)).is_some_and(Row::is_share);
        if cause.keys().is_none() || cause.changed::<Self>().iter().any(is_share) {
            admin.apply_share_limits();
        }
        if cause == Cause::Startup {
            return admin.apply_limits().await;
        }
        if !stage_limits(admin, cause) {
            return Ok(());
        }
        admin.control.update_shards();
        admin.settle().await
    }
}

/// Reads the limits that a commit has changed, and returns whether there are any. The shards get them with the next update.
pub(crate) fn stage_limits(admin: &Admin, cause: Cause<'_>) -> bool {
    let names = cause.changed::<LimitObject>();
    let tenants = BTreeSet::from_iter(names.into_iter().filter_map(|name| name.into_iter().next()));
    for tenant in &tenants {
        let limits = limits_from(admin.state().of_tenant::<LimitObject>(tenant).map(|stored| &stored.value));
        admin.control.set_limits_of(tenant, limits);
    }
    !tenants.is_empty()
}

/// New tenants are registered earlier, outside the change lock, because the store's feed waits for them.
impl Resource for TenantObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        if let Cause::TenantDeleted(name) = cause {
            admin.forget_tenant(name);
        }
        cause.deleted::<Self>(admin).concat().iter().for_each(|name| admin.forget_tenant(name));
        if matches!(cause, Cause::Ready | Cause::Reload) {
            super::bare_names::mark_taken(admin).await;
        }
        Ok(())
    }
}
