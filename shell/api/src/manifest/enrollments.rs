//! Enrollments as resources. Their use counts and assignments are data, which files neither contain nor reset.

use super::declarable::{Change, Declarable, Mistakes, Wanted, spec_of};
use super::format::{Resource, Spec};
use crate::enrollments::{check, check_scope};
use crate::wire::Caller;
use mast_admin::Admin;
use mast_admin::objects::enrollments::EnrollmentObject;
use mast_base::model::problem::Problem;
use mast_base::timestamp::rfc3339;
use mast_net::auth::enrollment::{digest_of, is_code_of};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Stands for a tenant's stored code without a limit, because an absent `uses` means one.
const UNLIMITED_USES: u64 = 1_000_000_000;

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct EnrollmentKeys {
    description: String,
    /// The code: at least 32 random letters and digits. In a tenant's file, `TENANT-` precedes them.
    secret: Option<String>,
    /// The code's SHA-256 digest in hexadecimal digits, instead of the code.
    digest: Option<String>,
    /// The most devices that it enrolls. Default: 1, or for a factory code each assigned serial number.
    uses: Option<u64>,
    /// A time such as 2030-01-31T12:00:00Z.
    expires: Option<String>,
    /// The groups of each new user.
    groups: Vec<String>,
    /// The attributes of each new user.
    attributes: BTreeMap<String, String>,
}

fn digest_from(
    tenant: Option<&str>,
    secret: Option<String>,
    digest: Option<String>,
) -> Result<String, Mistakes> {
    match (secret, digest) {
        (Some(code), None) if is_code_of(tenant, &code) => Ok(digest_of(&code)),
        (Some(_), None) => {
            let prefix = tenant.map(|tenant| format!("{tenant}- and ")).unwrap_or_default();
            Err(Mistakes::at("secret", format!("a code is {prefix}at least 32 random letters and digits")))
        }
        (None, Some(digest)) if digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            Ok(digest.to_ascii_lowercase())
        }
        (None, Some(_)) => Err(Mistakes::at("digest", "a digest has 64 hexadecimal digits")),
        _ => Err(Mistakes::at("", "exactly one of secret and digest is required")),
    }
}

fn stored(admin: &Admin, tenant: Option<&str>, name: &str) -> Option<EnrollmentObject> {
    admin
        .state()
        .get::<EnrollmentObject>(&EnrollmentObject::key(tenant, name))
        .map(|stored| stored.value.clone())
}

impl Declarable for EnrollmentObject {
    fn spec(&self) -> Spec {
        spec_of(&EnrollmentKeys {
            description: self.description.clone(),
            secret: None,
            digest: Some(self.digest.clone()),
            uses: self.uses.or(self.tenant.is_some().then_some(UNLIMITED_USES)),
            expires: self.expires.map(rfc3339),
            groups: self.groups.clone(),
            attributes: self.attributes.clone(),
        })
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let keys: EnrollmentKeys = wanted.typed()?;
        let mut mistakes = Mistakes::default();
        let tenant = wanted.resource.tenant.clone();
        let digest = mistakes.check("", digest_from(tenant.as_deref(), keys.secret, keys.digest));
        let uses = keys.uses.or(EnrollmentObject::default_uses(tenant.as_deref()));
        let enrollment = EnrollmentObject {
            tenant,
            name: wanted.name(),
            description: keys.description,
            digest: digest.unwrap_or_default(),
            uses,
            used: 0,
            expires: mistakes.check("expires", super::policies::time_of(keys.expires)).flatten(),
            groups: keys.groups,
            attributes: keys.attributes,
            created: former.map_or(wanted.caller.admin.now(), |former| former.created),
        };
        mistakes.check("", check(wanted.caller, &enrollment));
        mistakes.or(enrollment)
    }

    fn id(&self) -> (Option<String>, String) {
        (self.tenant.clone(), self.name.clone())
    }

    fn find(admin: &Admin, resource: &Resource) -> Option<Self> {
        stored(admin, resource.tenant.as_deref(), &resource.name)
    }

    /// A used code would work again on the broker that the export is applied to.
    fn is_exported(&self, admin: &Admin) -> bool {
        !self.is_used_up() && !self.is_void(admin)
    }

    fn is_void(&self, admin: &Admin) -> bool {
        self.has_expired(admin.now())
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        let caller = caller.duplicate();
        let committed = caller.requester().change(|admin| async move {
            let mut batch = admin.batch(&caller.who);
            for Change { mut object, .. } in changes {
                check_scope(&caller, object.tenant.as_deref())?;
                // The count is read under the change lock, because devices may have enrolled since the request was checked.
                let current = stored(&admin, object.tenant.as_deref(), &object.name);
                object.used = current
                    .filter(|current| current.digest == object.digest)
                    .map_or(0, |current| current.used);
                batch.put(&admin.state(), object)?;
            }
            admin.commit(batch).await
        });
        committed.await.map(|_| ())
    }
}
