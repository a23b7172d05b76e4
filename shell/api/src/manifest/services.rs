//! Connectors, identity settings, streams and groups as resources.

use super::declarable::{Change, Declarable, Mistakes, Wanted};
use super::format::Spec;
use crate::connector_checks::{check_local, local_connector};
use crate::ownership::{self, Decisions};
use crate::wire::{Caller, Names};
use crate::{connectors, declared, tenant_identity};
use mast_admin::objects::connector_name::ConnectorName;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::objects::ownership::Lockable;
use mast_admin::objects::tenant_identity::IdentityObject;
use mast_admin::resources::declared::Declaration;
use mast_admin::resources::plans::copies::is_of_plan;
use mast_admin::{Admin, Batch};
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_config::connector::HIDDEN;
use mast_config::declared::DeclarationSpec;
use mast_config::given;
use mast_config::secret::SecretSettings;
use mast_config::tenant_identity::Part;
use serde_json::{Value, json};

/// False if `connectors.allow` applies to the URLs, or the host name still needs approval.
pub(super) const APPROVED: &str = "approved";
/// True if the operator manages the resource.
pub(super) const LOCKED: &str = "locked";

/// Settings in normal form. A file holds one item of a list per line, and any text may end with a line break.
pub(super) fn normal(settings: &Spec) -> Spec {
    let value_of = |key: &str, value: &Value| match value.as_str() {
        Some(text) if key == "headers" || ["url", "body"].contains(&key) && text.trim().contains('\n') => {
            text.lines().map(str::trim).filter(|line| !line.is_empty()).collect()
        }
        Some(text) if text.trim_end().contains('\n') => {
            json!(format!("{}\n", text.replace("\r\n", "\n").trim_end()))
        }
        _ => value.clone(),
    };
    let set = settings.iter().filter(|(_, value)| !value.is_null());
    set.map(|(key, value)| (key.clone(), value_of(key, value))).collect()
}

fn with_decisions(object: &impl Lockable, approved: bool) -> Spec {
    let mut spec = normal(object.secret_settings().expose());
    spec.insert(LOCKED.to_owned(), json!(object.is_locked()));
    spec.extend((!approved).then(|| (APPROVED.to_owned(), json!(false))));
    spec
}

/// The settings of a PUT, in which kept secrets are masked.
pub(super) fn masked_where_kept(wanted: &Wanted<'_>) -> Spec {
    let mut settings = normal(&wanted.spec);
    let kept = settings.iter_mut().filter(|(key, _)| wanted.resource.keep.contains(key));
    kept.for_each(|(_, value)| *value = json!(HIDDEN));
    settings
}

/// The same without the approval and lock, which are returned too. Only a global caller decides on those.
fn request_of(wanted: &Wanted<'_>) -> Result<(Spec, Decisions), Mistakes> {
    let mut settings = masked_where_kept(wanted);
    let approved = settings.remove(APPROVED).map_or(Some(true), |value| value.as_bool());
    let approved = approved.ok_or_else(|| Mistakes::at(APPROVED, "approved takes true or false"))?;
    let locked = match settings.remove(LOCKED) {
        Some(Value::Bool(locked)) => Some(locked),
        Some(_) => return Err(Mistakes::at(LOCKED, "locked takes true or false")),
        None => None,
    };
    Ok((settings, Decisions { approved: wanted.caller.tenant.is_none().then_some(approved), locked }))
}

/// The decisions with which a PUT stores an object as it was built.
fn decisions_of(caller: &Caller, object: &impl Lockable) -> Decisions {
    Decisions {
        approved: caller.tenant.is_none().then(|| object.is_trusted()),
        locked: if object.is_locked() { Some(true) } else { object.stored_lock() },
    }
}

/// A connector's PUT keeps the secrets that it omits, so they are removed by name.
pub(super) fn replacing(mut settings: Spec, former: Option<&SecretSettings>) -> Spec {
    for key in former.into_iter().flat_map(|former| former.keys()) {
        settings.entry(key.clone()).or_insert(Value::Null);
    }
    settings
}

impl Declarable for ConnectorObject {
    fn spec(&self) -> Spec {
        with_decisions(self, self.trusted)
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let (caller, (tenant, name)) = (wanted.caller, (wanted.tenant(), wanted.name()));
        let (settings, decisions) = request_of(wanted)?;
        connectors::check_name(caller, &tenant, &name)?;
        let mut clear = normal(&wanted.spec);
        clear.remove(APPROVED);
        clear.remove(LOCKED);
        given::connector(&tenant, &name, &clear)
            .map_err(|errors| Mistakes::of_settings(errors, &format!("tenant.{tenant}.connector.{name}.")))?;
        let object = connectors::prepare(
            caller,
            ConnectorName { tenant, name },
            replacing(settings, former.map(|former| &former.settings)),
            false,
            decisions,
        )?;
        if former.is_none_or(|former| former.spec() != object.spec()) {
            connectors::check_destinations(caller, &object).await?;
        }
        if !wanted.dry_run || !wanted.cycles_checked {
            check_local(&caller.admin, &object)?;
        } else if let Some(connector) = local_connector(&object) {
            // The sender knows which stored connectors stay, but not those of the configuration file.
            let config = caller.admin.control.config();
            connector.check_cycles(&config.connectors).map_err(|cycle| Mistakes::at("to", cycle))?;
        }
        Ok(object)
    }

    fn check_beside(&self, earlier: &[&Self]) -> Result<(), Mistakes> {
        let Some(connector) = local_connector(self) else { return Ok(()) };
        let others = Vec::from_iter(earlier.iter().copied().filter_map(local_connector));
        connector.check_cycles(&others).map_err(|cycle| Mistakes::at("to", cycle))
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        !connectors::is_of_file(admin, &self.tenant, &self.name)
    }

    fn check_access(&self, caller: &Caller) -> Result<(), Problem> {
        ownership::check(caller, self)
    }

    fn room(&self, caller: &Caller) -> Option<(String, usize)> {
        Some(("connectors.max_per_tenant".to_owned(), connectors::room(caller, &self.tenant)?))
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        for Change { former, object } in changes {
            let decisions = decisions_of(caller, &object);
            let ConnectorObject { tenant, name, settings, .. } = object;
            connectors::write(
                caller.duplicate(),
                ConnectorName { tenant, name },
                replacing(settings.expose().clone(), former.as_ref().map(|former| &former.settings)),
                false,
                decisions,
            )
            .await?;
        }
        Ok(())
    }

    async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
        for connector in objects {
            connectors::delete_connector(caller.duplicate(), Names((connector.tenant, connector.name)))
                .await?;
        }
        Ok(())
    }
}

impl Declarable for IdentityObject {
    fn spec(&self) -> Spec {
        with_decisions(self, self.approved || self.part == Part::Ca)
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let name = &wanted.resource.name;
        let unknown =
            || Mistakes::at("", super::schema::unknown("identity", name, Part::ALL.map(Part::name)));
        let (part, (settings, decisions)) = (Part::parse(name).ok_or_else(unknown)?, request_of(wanted)?);
        let names = (wanted.tenant(), part);
        let object =
            tenant_identity::prepare(wanted.caller, names, former, (&settings, false), decisions).await?;
        tenant_identity::check_claims(wanted.caller, &object)?;
        Ok(object)
    }

    fn check_access(&self, caller: &Caller) -> Result<(), Problem> {
        ownership::check(caller, self)
    }

    fn claims(&self) -> Vec<String> {
        self.claims.iter().map(|claim| format!("the {} {claim}", self.part.name())).collect()
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        for Change { object, .. } in changes {
            let decisions = decisions_of(caller, &object);
            let names = (object.tenant, object.part.name().to_owned());
            tenant_identity::write(
                caller.duplicate(),
                names,
                object.settings.expose().clone(),
                false,
                decisions,
            )
            .await?;
        }
        Ok(())
    }

    async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
        for object in objects {
            tenant_identity::delete_identity(
                caller.duplicate(),
                Names((object.tenant, object.part.name().to_owned())),
            )
            .await?;
        }
        Ok(())
    }
}

fn build_declaration<T: Declaration>(wanted: &Wanted<'_>, former: Option<&T>) -> Result<T, Mistakes> {
    let (kind, tenant, name) = (T::KIND, wanted.tenant(), wanted.name());
    declared::may_change::<T>(wanted.caller, &tenant, &name)?;
    let object = T::parse(&tenant, &name, &wanted.spec)
        .map_err(|errors| Mistakes::of_settings(errors, &format!("tenant.{tenant}.{kind}.{name}.")))?;
    former.map_or(Ok(()), |former| object.check_update(former))?;
    object.check_store(&wanted.caller.admin, former)?;
    Ok(object)
}

macro_rules! declarable {
    ($object:ty) => {
        impl Declarable for $object {
            fn spec(&self) -> Spec {
                self.settings()
            }

            async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
                build_declaration(wanted, former)
            }

            fn is_exported(&self, admin: &Admin) -> bool {
                !Self::of_file(&admin.control.config()).iter().any(|own| own.id() == self.id())
                    && !is_of_plan::<Self>(&admin.state(), &self.tenant, &self.name)
            }

            fn check_beside(&self, earlier: &[&Self]) -> Result<(), Mistakes> {
                let mut own = earlier.iter().filter(|other| other.tenant == self.tenant);
                own.try_for_each(|other| self.check_overlap(other)).map_err(Mistakes::from)
            }

            fn room(&self, caller: &Caller) -> Option<(String, usize)> {
                let count = caller.admin.state().of_tenant::<Self>(&self.tenant).count();
                let limit = format!("the limit: {}", Self::describe_limit());
                Some((limit, Self::MAX_PER_TENANT.saturating_sub(count)))
            }

            /// A transaction only updates them.
            fn add_to(self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem> {
                let stored = admin.state().get::<Self>(&[&self.tenant, &self.name]).cloned();
                let former = stored.filter(|stored| stored.value.filter == self.filter);
                let former = former.ok_or_else(|| Problem::missing(Self::KIND))?.value;
                let object = self.complete(admin, Some(&former))?;
                batch.put(&admin.state(), object)
            }

            async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
                for Change { object, .. } in changes {
                    let change = declared::DeclaredSettings { settings: object.settings() };
                    declared::write::<Self>(caller.duplicate(), (object.tenant, object.name), change, false)
                        .await?;
                }
                Ok(())
            }

            async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
                for object in objects {
                    declared::delete::<Self>(caller.duplicate(), (object.tenant, object.name)).await?;
                }
                Ok(())
            }
        }
    };
}

declarable!(StreamObject);
declarable!(GroupObject);
