//! Routes that manage enrollments: a tenant's codes, factory codes, and the assignments of serial numbers to tenants.

use super::wire::{
    Body, Caller, Names, Page, Params, Part, check_description, json_response, page_of, page_size,
};
use super::{Routes, users};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::objects::enrollments::{EnrollmentObject, SerialObject};
use mast_admin::state::Kind;
use mast_base::model::problem::Problem;
use mast_base::model::records::UserObject;
use mast_net::auth::enrollment::{LOGIN_PREFIX, SERIAL_RULE, digest_of, generate_code, is_serial};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A hundred years.
const MAX_LIFETIME_SECS: u64 = 36_525 * 86_400;

/// Whether a code enrolls further devices.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum EnrollmentState {
    Open,
    Used,
    Expired,
}

/// An enrollment, without its code.
#[derive(Serialize, ToSchema)]
struct EnrollmentView {
    name: String,
    /// Null for a factory code.
    tenant: Option<String>,
    description: String,
    /// The user name with which devices enroll.
    login: String,
    state: EnrollmentState,
    /// The most devices that it enrolls. Null for any number.
    uses: Option<u64>,
    /// The devices that it has enrolled.
    used: u64,
    /// Milliseconds since the epoch. Null if it never expires.
    expires: Option<u64>,
    groups: Vec<String>,
    attributes: BTreeMap<String, String>,
    created: u64,
}

/// An enrollment to create.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewEnrollment {
    pub name: String,
    #[serde(default)]
    pub description: String,
    /// The most devices that it enrolls. Default: 1, or for a factory code each assigned serial number.
    #[schema(minimum = 1)]
    pub uses: Option<u64>,
    /// The code's lifetime, in seconds. If absent, it never expires.
    #[schema(minimum = 1)]
    pub expires_in: Option<u64>,
    /// The groups of each new user.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The attributes of each new user.
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
}

/// A new enrollment. Only this response contains its code.
#[derive(Serialize, ToSchema)]
struct CreatedEnrollment {
    code: String,
    #[serde(flatten)]
    about: EnrollmentView,
}

/// The tenant into which a serial number enrolls.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSerialAssignment {
    pub tenant: String,
}

/// A serial number of a factory code.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SerialAssignment {
    pub serial: String,
    pub tenant: String,
    /// The assignment is used, and enrolls no further device.
    pub enrolled: bool,
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_enrollments, create_enrollment))
        .routes(routes!(read_enrollment, delete_enrollment))
        .routes(routes!(list_factory_enrollments, create_factory_enrollment))
        .routes(routes!(read_factory_enrollment, delete_factory_enrollment))
        .routes(routes!(list_serials))
        .routes(routes!(read_serial, assign_serial, unassign_serial))
}

fn view(enrollment: &EnrollmentObject, now: u64) -> EnrollmentView {
    let state = if enrollment.is_used_up() {
        EnrollmentState::Used
    } else if enrollment.has_expired(now) {
        EnrollmentState::Expired
    } else {
        EnrollmentState::Open
    };
    EnrollmentView {
        name: enrollment.name.clone(),
        tenant: enrollment.tenant.clone(),
        description: enrollment.description.clone(),
        login: format!("{LOGIN_PREFIX}{}", enrollment.name),
        state,
        uses: enrollment.uses,
        used: enrollment.used,
        expires: enrollment.expires,
        groups: enrollment.groups.clone(),
        attributes: enrollment.attributes.clone(),
        created: enrollment.created,
    }
}

fn serial_view(assignment: &SerialObject) -> SerialAssignment {
    SerialAssignment {
        serial: assignment.serial.clone(),
        tenant: assignment.tenant.clone(),
        enrolled: assignment.is_used,
    }
}

/// `tenant` is `None` for factory codes, which only a global caller can see.
pub(super) fn check_scope(caller: &Caller, tenant: Option<&str>) -> Result<(), Problem> {
    match tenant {
        Some(tenant) => caller.tenant(tenant).map(|_| ()),
        None => caller.is_global(),
    }
}

/// Validates everything but the code.
pub(super) fn check(caller: &Caller, enrollment: &EnrollmentObject) -> Result<(), Problem> {
    if !mast_config::connector::is_valid_name(&enrollment.name) {
        let message = "an enrollment's name is 1 to 64 of A-Z, a-z, 0-9, _ and -";
        return Err(Problem::invalid(message, "choose another name").at("name"));
    }
    if enrollment.uses == Some(0) {
        return Err(Problem::invalid("uses must be at least 1", "send the number of devices").at("uses"));
    }
    check_description(&enrollment.description)?;
    users::check_groups(&enrollment.groups)?;
    users::check_attributes(&enrollment.attributes)?;
    if let Some(tenant) = &enrollment.tenant {
        users::owned_by_file(&caller.admin, tenant, caller.reader())?;
    }
    Ok(())
}

/// A page of the objects whose names start with `first`.
fn page<T: Kind, V>(
    caller: &Caller,
    first: &str,
    part: &Part,
    view: impl Fn(&T) -> V,
) -> Result<Page<V>, Problem> {
    let state = caller.admin.state();
    let start = Vec::from_iter(std::iter::once(first.to_owned()).chain(part.after.clone()));
    // One more than the page, to learn whether another follows; the first may be the cursor itself.
    let objects = T::table(&state).range(start..).take(page_size(part.limit)? + 2);
    let named = objects.map_while(|(name, stored)| match &name[..] {
        [own, last] if own == first => Some((last.clone(), view(&stored.value))),
        _ => None,
    });
    let page = page_of(named, part)?;
    Ok(Page { total: None, ..page })
}

fn list(caller: &Caller, tenant: Option<&str>, part: &Part) -> Result<Response, Problem> {
    check_scope(caller, tenant)?;
    let [owner, _] = EnrollmentObject::key(tenant, "");
    let now = caller.admin.now();
    Ok(json_response(200, &page(caller, owner, part, |enrollment: &EnrollmentObject| view(enrollment, now))?))
}

fn read(caller: &Caller, tenant: Option<&str>, name: &str) -> Result<Response, Problem> {
    check_scope(caller, tenant)?;
    let state = caller.admin.state();
    let stored = state.get::<EnrollmentObject>(&EnrollmentObject::key(tenant, name));
    Ok(json_response(
        200,
        &view(&stored.ok_or_else(|| Problem::missing("enrollment"))?.value, caller.admin.now()),
    ))
}

async fn create(caller: Caller, tenant: Option<String>, new: NewEnrollment) -> Result<Response, Problem> {
    check_scope(&caller, tenant.as_deref())?;
    caller.may_write()?;
    if new.expires_in.is_some_and(|secs| !(1..=MAX_LIFETIME_SECS).contains(&secs)) {
        let message = "a code can last for one second to 100 years";
        return Err(Problem::invalid(message, "omit it for a code that never expires").at("expires_in"));
    }
    let code = generate_code(tenant.as_deref()).map_err(|_| Problem::no_random())?;
    let created = caller.admin.now();
    let uses = new.uses.or(EnrollmentObject::default_uses(tenant.as_deref()));
    let enrollment = EnrollmentObject {
        tenant,
        name: new.name,
        description: new.description,
        digest: digest_of(&code),
        uses,
        used: 0,
        expires: new.expires_in.map(|secs| created + 1000 * secs),
        groups: new.groups,
        attributes: new.attributes,
        created,
    };
    check(&caller, &enrollment)?;
    let about = view(&enrollment, created);
    let stored = caller.requester().change(|admin| async move {
        check_scope(&caller, enrollment.tenant.as_deref())?;
        let key = EnrollmentObject::key(enrollment.tenant.as_deref(), &enrollment.name);
        if admin.state().get::<EnrollmentObject>(&key).is_some() {
            return Err(Problem::exists("enrollment", "delete it first, or choose another name").at("name"));
        }
        caller.store(&admin, enrollment).await
    });
    stored.await?;
    Ok(json_response(201, &CreatedEnrollment { code, about }))
}

async fn delete(caller: Caller, tenant: Option<&str>, name: &str) -> Result<Response, Problem> {
    check_scope(&caller, tenant)?;
    let key = EnrollmentObject::key(tenant, name);
    caller.remove::<EnrollmentObject>("enrollment", &key, |_, _| Ok(())).await
}

/// Lists a tenant's enrollments.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/enrollments", tag = "enrollments",
    params(("tenant" = String, Path, description = "The tenant"), Part),
    responses((status = 200, body = Page<EnrollmentView>), (status = "4XX", body = Problem)))]
async fn list_enrollments(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(part): Params<Part>,
) -> Result<Response, Problem> {
    list(&caller, Some(tenant.as_str()), &part)
}

/// Creates a code with which devices create their own users in a tenant.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/enrollments", tag = "enrollments", request_body = NewEnrollment,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 201, body = CreatedEnrollment), (status = "4XX", body = Problem)))]
async fn create_enrollment(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(new): Body<NewEnrollment>,
) -> Result<Response, Problem> {
    create(caller, Some(tenant), new).await
}

/// Returns a tenant's enrollment.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/enrollments/{name}", tag = "enrollments",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "Enrollment name")),
    responses((status = 200, body = EnrollmentView), (status = "4XX", body = Problem)))]
async fn read_enrollment(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    read(&caller, Some(tenant.as_str()), &name)
}

/// Deletes a tenant's enrollment. The devices that it has enrolled can still log in.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/enrollments/{name}", tag = "enrollments",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "Enrollment name")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn delete_enrollment(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    delete(caller, Some(tenant.as_str()), &name).await
}

/// Lists the factory enrollments.
#[utoipa::path(get, path = "/api/v1/enrollments", tag = "enrollments", params(Part),
    responses((status = 200, body = Page<EnrollmentView>), (status = "4XX", body = Problem)))]
async fn list_factory_enrollments(caller: Caller, Params(part): Params<Part>) -> Result<Response, Problem> {
    list(&caller, None, &part)
}

/// Creates a factory code, which enrolls each serial number into the tenant that it is assigned to.
#[utoipa::path(post, path = "/api/v1/enrollments", tag = "enrollments", request_body = NewEnrollment,
    responses((status = 201, body = CreatedEnrollment), (status = "4XX", body = Problem)))]
async fn create_factory_enrollment(
    caller: Caller,
    Body(new): Body<NewEnrollment>,
) -> Result<Response, Problem> {
    create(caller, None, new).await
}

/// Returns a factory enrollment.
#[utoipa::path(get, path = "/api/v1/enrollments/{name}", tag = "enrollments",
    params(("name" = String, Path, description = "Enrollment name")),
    responses((status = 200, body = EnrollmentView), (status = "4XX", body = Problem)))]
async fn read_factory_enrollment(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    read(&caller, None, &name)
}

/// Deletes a factory enrollment. Its assignments stay, and apply to a later one with the same name.
#[utoipa::path(delete, path = "/api/v1/enrollments/{name}", tag = "enrollments",
    params(("name" = String, Path, description = "Enrollment name")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn delete_factory_enrollment(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    delete(caller, None, &name).await
}

fn require_factory(caller: &Caller, name: &str) -> Result<(), Problem> {
    let exists = caller.admin.state().get::<EnrollmentObject>(&EnrollmentObject::key(None, name)).is_some();
    if exists { Ok(()) } else { Err(Problem::missing("factory enrollment")) }
}

fn find_serial(caller: &Caller, name: &str, serial: &str) -> Option<SerialObject> {
    caller.admin.state().get::<SerialObject>(&[name, serial]).map(|stored| stored.value.clone())
}

/// Lists the serial numbers of a factory enrollment.
#[utoipa::path(get, path = "/api/v1/enrollments/{name}/assignments", tag = "enrollments",
    params(("name" = String, Path, description = "Enrollment name"), Part),
    responses((status = 200, body = Page<SerialAssignment>), (status = "4XX", body = Problem)))]
async fn list_serials(
    caller: Caller,
    Names(name): Names<String>,
    Params(part): Params<Part>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    let found = page(&caller, &name, &part, serial_view)?;
    if found.items.is_empty() && part.after.is_none() {
        require_factory(&caller, &name)?;
    }
    Ok(json_response(200, &found))
}

/// Returns the assignment of a serial number.
#[utoipa::path(get, path = "/api/v1/enrollments/{name}/assignments/{serial}", tag = "enrollments",
    params(("name" = String, Path, description = "Enrollment name"), ("serial" = String, Path, description = "Serial number")),
    responses((status = 200, body = SerialAssignment), (status = "4XX", body = Problem)))]
async fn read_serial(
    caller: Caller,
    Names((name, serial)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    let assignment = find_serial(&caller, &name, &serial).ok_or_else(|| Problem::missing("assignment"))?;
    Ok(json_response(200, &serial_view(&assignment)))
}

/// Assigns a serial number to a tenant. If its user has been deleted, it can then enroll again. The status is 200 if nothing
/// has changed.
#[utoipa::path(put, path = "/api/v1/enrollments/{name}/assignments/{serial}", tag = "enrollments", request_body = NewSerialAssignment,
    params(("name" = String, Path, description = "Enrollment name"), ("serial" = String, Path, description = "Serial number")),
    responses((status = 200, body = SerialAssignment), (status = 201, body = SerialAssignment), (status = "4XX", body = Problem)))]
async fn assign_serial(
    caller: Caller,
    Names((name, serial)): Names<(String, String)>,
    Body(new): Body<NewSerialAssignment>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    if !is_serial(&serial) {
        return Err(Problem::invalid(SERIAL_RULE, "use the device's client ID"));
    }
    let changed = caller.requester().change(|admin| async move {
        let tenant = new.tenant;
        caller.tenant(&tenant)?;
        require_factory(&caller, &name)?;
        users::owned_by_file(&admin, &tenant, caller.reader())?;
        let former = find_serial(&caller, &name, &serial);
        if let Some(other) = former.as_ref().filter(|former| former.tenant != tenant) {
            let message = format!("this serial number is assigned to the tenant {}", other.tenant);
            return Err(Problem::new(409, "exists", message, "remove that assignment first"));
        }
        let is_used = admin.state().get::<UserObject>(&[tenant.as_str(), serial.as_str()]).is_some();
        let assignment = SerialObject { enrollment: name, serial, tenant, is_used };
        let about = serial_view(&assignment);
        if former.as_ref() == Some(&assignment) {
            return Ok(json_response(200, &about));
        }
        caller.store(&admin, assignment).await.map(|_| json_response(201, &about))
    });
    changed.await
}

/// Removes the assignment of a serial number. Its user stays, but can no longer log in with the factory code.
#[utoipa::path(delete, path = "/api/v1/enrollments/{name}/assignments/{serial}", tag = "enrollments",
    params(("name" = String, Path, description = "Enrollment name"), ("serial" = String, Path, description = "Serial number")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn unassign_serial(
    caller: Caller,
    Names((name, serial)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.remove::<SerialObject>("assignment", &[name.as_str(), serial.as_str()], |_, _| Ok(())).await
}
