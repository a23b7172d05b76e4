//! Routes that manage a tenant's users and their credentials.

use super::Routes;
use super::wire::{
    Body, Caller, Names, Page, Params, Part, check_label, json_response, json_with_etag, page_of, page_size,
};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::node::client_binding;
use mast_admin::state::Stored;
use mast_base::model::client_type::ClientType;
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, UserObject};
use mast_core::activity::contains;
use mast_core::identity::{RESERVED_USER_REASON, is_reserved_user};
use mast_net::auth::hash::{HashCost, HashProblem, StoredHash};
use mast_net::auth::permissions::Reader;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The longest user name and password, in bytes.
const NAME_MAX: usize = 256;
const PASSWORD_MAX: usize = 1024;

/// A user. Neither its password nor its hash is ever returned.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UserView {
    pub tenant: String,
    pub name: String,
    /// A pattern that the client ID must match. If absent, any ID is allowed.
    pub client_id: Option<String>,
    pub client_type: Option<ClientType>,
    pub attributes: BTreeMap<String, String>,
    #[serde(default)]
    #[schema(required)]
    pub groups: Vec<String>,
    pub superuser: bool,
    pub enabled: bool,
    /// The password would be cheap to guess from its stored hash.
    #[serde(default)]
    pub weak_hash: bool,
    /// Milliseconds since the epoch.
    pub created: u64,
    /// Changes with every update.
    pub revision: u64,
    /// After a change: a rule allows the user topics by a client ID that it can choose.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A user to create, with either a password or a password hash.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    pub name: String,
    /// It is stored as an argon2id hash.
    pub password: Option<String>,
    /// A hash in password file format: argon2id, bcrypt, $7$, $6$, SCRAM-SHA-256, $sha256$, $sha512$, or the PBKDF2 of
    /// Django or mosquitto-go-auth. One that is too expensive to verify is refused.
    pub hash: Option<String>,
    /// A pattern that the client ID must match: `*` is any text, and `%u` the user name. Default: `%u` if a rule allows
    /// topics by client ID, and otherwise any ID.
    pub client_id: Option<String>,
    pub client_type: Option<ClientType>,
    /// Values for the placeholders in rules. They must not contain `/`, `+` or `#`.
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
    /// The groups that rules can name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Exempts the user from its tenant's access rules.
    #[serde(default)]
    pub superuser: bool,
    /// `false` prevents the user from logging in.
    pub enabled: Option<bool>,
}

/// Changes to a user. Absent fields stay unchanged.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserChange {
    pub password: Option<String>,
    pub hash: Option<String>,
    /// An empty string allows any client ID.
    pub client_id: Option<String>,
    pub client_type: Option<ClientType>,
    pub attributes: Option<BTreeMap<String, String>>,
    pub groups: Option<Vec<String>>,
    pub superuser: Option<bool>,
    pub enabled: Option<bool>,
}

/// Selects a page of the users.
#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct UserQuery {
    /// Text in the name, a group or an attribute's value. ASCII case is ignored.
    pub search: Option<String>,
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<usize>,
    /// `next` of the previous page.
    pub after: Option<String>,
}

fn view(stored: &Stored<UserObject>) -> UserView {
    let user = &stored.value;
    UserView {
        tenant: user.tenant.clone(),
        name: user.name.clone(),
        client_id: user.client_id.clone(),
        attributes: user.attributes.clone(),
        client_type: user.client_type,
        groups: user.groups.clone(),
        superuser: user.superuser,
        enabled: user.enabled,
        weak_hash: StoredHash::parse(&user.hash).is_ok_and(|hash| hash.is_weak()),
        created: user.created,
        revision: stored.revision,
        warnings: Vec::new(),
    }
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list, create)).routes(routes!(read, change, delete))
}

/// Lists a tenant's stored users.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/users", tag = "users",
    params(("tenant" = String, Path, description = "The tenant"), UserQuery),
    responses((status = 200, body = Page<UserView>), (status = "4XX", body = Problem)))]
async fn list(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<UserQuery>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    let part = Part { limit: query.limit, after: query.after };
    let Some(text) = query.search.filter(|text| !text.is_empty()) else {
        return page(&caller, &tenant, &part);
    };
    let admin = Arc::clone(&caller.admin);
    let search = move || {
        let is_match = |user: &UserObject| {
            user.groups
                .iter()
                .chain(user.attributes.values())
                .chain([&user.name])
                .any(|own| contains(own, &text))
        };
        let state = admin.state();
        let found = state.of_tenant::<UserObject>(&tenant).filter(|stored| is_match(&stored.value));
        let Page { items, total, next } =
            page_of(found.map(|stored| (stored.value.name.clone(), stored)), &part)?;
        Ok(json_response(
            200,
            &Page::<UserView> { items: items.into_iter().map(view).collect(), total, next },
        ))
    };
    caller.requester().compute(search).await
}

/// A page of a tenant's stored users.
fn page(caller: &Caller, tenant: &str, part: &Part) -> Result<Response, Problem> {
    let state = caller.admin.state();
    let first = std::iter::once(tenant.to_owned()).chain(part.after.clone()).collect::<Vec<_>>();
    // One more than the page, to learn whether another follows; the first may be the cursor itself.
    let users = state.users.range(first..).map(|(_, stored)| stored).take(page_size(part.limit)? + 2);
    let users = users.take_while(|stored| stored.value.tenant == tenant);
    let page = page_of(users.map(|stored| (stored.value.name.clone(), stored)), part)?;
    let total = Some(caller.admin.catalog().count(UserObject::KIND, tenant));
    let page = Page { items: page.items.into_iter().map(view).collect(), next: page.next, total };
    Ok(json_response(200, &page))
}

/// Fails if the configuration gives the tenant a password file, because the API cannot change its users then.
pub(super) fn owned_by_file(admin: &Admin, tenant: &str, reader: Reader) -> Result<(), Problem> {
    let config = admin.control.config();
    let of_file = config.tenant_sections.get(tenant).is_some_and(|section| section.password_file.is_some());
    if of_file {
        let key = format!("tenant.{tenant}.password_file");
        return Err(Problem::of_file(
            &format!("the list of users of {tenant}"),
            &key,
            admin.control.file_for(reader).as_deref(),
        ));
    }
    Ok(())
}

pub(super) fn check_attributes(attributes: &BTreeMap<String, String>) -> Result<(), Problem> {
    let good_name = |name: &str| {
        !name.is_empty()
            && name.len() <= 64
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-')
    };
    let bad_char = |c: char| c.is_control() || matches!(c, '/' | '+' | '#');
    let good_value = |value: &str| value.len() <= 256 && !value.contains(bad_char);
    if attributes.len() > 32 || !attributes.iter().all(|(name, value)| good_name(name) && good_value(value)) {
        return Err(Problem::invalid(
            "attributes: at most 32, names of A-Z, a-z, 0-9, _ and -, values of at most 256 bytes without / + #",
            "a value can fill at most one topic level").at("attributes"));
    }
    Ok(())
}

/// Validates a client ID pattern. `%u` inserts the user name, so that name must not contain pattern characters.
fn check_pattern(pattern: &str, user: &str) -> Result<(), Problem> {
    check_label("a pattern for client ids", pattern, 256)?;
    if pattern.contains("%u") && user.contains(['*', '%']) {
        return Err(Problem::invalid(
            "%u in client_id cannot be used with a user name that contains * or %",
            "write the pattern without %u",
        )
        .at("client_id"));
    }
    Ok(())
}

/// Whether a text has the form of a password hash, even of one that mast cannot verify.
fn is_hash(text: &str) -> bool {
    const MIN_BYTES: usize = 28;
    const SCHEMES: [&str; 24] = [
        "$1$",
        "$2a$",
        "$2b$",
        "$2x$",
        "$2y$",
        "$5$",
        "$6$",
        "$7$",
        "$y$",
        "$apr1$",
        "$argon2",
        "$pbkdf2",
        "$scrypt$",
        "$sha256$",
        "$sha512$",
        "PBKDF2$",
        "pbkdf2_sha",
        "pbkdf2:sha",
        "argon2$",
        "bcrypt_sha256$",
        "SCRAM-SHA-",
        "{SHA",
        "{SSHA",
        "{bcrypt}",
    ];
    text.len() >= MIN_BYTES && SCHEMES.iter().any(|scheme| text.starts_with(scheme))
}

/// Validates a password or a hash, without hashing anything.
pub(super) fn check_credential(password: Option<&str>, hash: Option<&str>) -> Result<(), Problem> {
    match (password, hash) {
        (Some(_), Some(_)) => {
            Err(Problem::invalid("password and hash are mutually exclusive", "send one of them"))
        }
        (None, Some(hash)) => check_hash(hash),
        (Some(password), None) if password.is_empty() || password.len() > PASSWORD_MAX => {
            Err(Problem::invalid("a password must be 1 to 1024 bytes", "choose another password")
                .at("password"))
        }
        (Some(password), None) if is_hash(password) => Err(Problem::invalid(
            "the password is a hash, whose text would become the password; it belongs in the column or field `hash`",
            "send it as hash",
        ).at("password")),
        (_, None) => Ok(()),
    }
}

fn check_hash(hash: &str) -> Result<(), Problem> {
    let too_expensive = |cause: &dyn std::fmt::Display| {
        Problem::invalid(
            format!("this hash is too expensive to verify: {cause}"),
            "send the password itself, or a hash within argon2id m=65536,t=3, bcrypt of cost 12 or 600000 \
             iterations of $7$",
        )
    };
    match (hash.len() <= 1024).then(|| StoredHash::parse(hash)) {
        Some(Ok(parsed)) => parsed.check_cost().map_err(|cause| too_expensive(&cause)),
        Some(Err(cause @ HashProblem::Cost(_))) => Err(too_expensive(&cause)),
        Some(Err(_)) | None => Err(Problem::invalid(
            "unsupported password hash",
            "use $argon2id$, bcrypt, $7$, $6$, $sha256$, $sha512$ or PBKDF2",
        )),
    }
}

/// Hashes a password, or validates a given hash. See [`Admin::hash`].
pub(super) async fn hash_of(
    caller: &Caller,
    password: Option<String>,
    hash: Option<String>,
) -> Result<Option<String>, Problem> {
    let password = password.map(Zeroizing::new);
    check_credential(password.as_deref().map(String::as_str), hash.as_deref())?;
    let Some(password) = password else { return Ok(hash) };
    let create = move || StoredHash::create(password.as_bytes());
    let created = caller.admin.hash(caller.tenant.as_deref(), HashCost::NEW, create).await?;
    created.map(|hash| Some(hash.to_string())).map_err(|_| Problem::slow())
}

pub(super) fn is_scram(hash: &str) -> bool {
    StoredHash::parse(hash).is_ok_and(|hash| hash.is_scram())
}

pub(super) async fn scram_verifier(caller: &Caller, password: Zeroizing<String>) -> Result<String, Problem> {
    let create = move || StoredHash::create_scram(password.as_bytes());
    let created = caller.admin.hash(caller.tenant.as_deref(), HashCost::NEW_SCRAM, create).await?;
    created.map(|verifier| verifier.to_string()).map_err(|error| {
        let message = format!("cannot create a SCRAM verifier: {error}");
        Problem::invalid(message, "choose another password, or send a hash").at("password")
    })
}

pub(super) fn check_groups(groups: &[String]) -> Result<(), Problem> {
    if groups.len() > 32 {
        return Err(Problem::invalid("a user can be in at most 32 groups", "remove some").at("groups"));
    }
    groups
        .iter()
        .try_for_each(|group| check_label("a group name", group, 128))
        .map_err(|problem| problem.at("groups"))
}

pub(super) fn check_new(new: &NewUser) -> Result<(), Problem> {
    check_profile(new)?;
    if new.password.is_none() && new.hash.is_none() {
        return Err(Problem::invalid(
            "a user requires a password or a password hash",
            "send password or hash",
        ));
    }
    Ok(())
}

/// Validates everything but the credential.
pub(super) fn check_profile(new: &NewUser) -> Result<(), Problem> {
    check_label("a user name", &new.name, NAME_MAX).map_err(|problem| problem.at("name"))?;
    if is_reserved_user(&new.name) {
        return Err(Problem::invalid(RESERVED_USER_REASON, "choose another name").at("name"));
    }
    check_attributes(&new.attributes)?;
    if let Some(pattern) = &new.client_id {
        check_pattern(pattern, &new.name)?;
    }
    check_groups(&new.groups)
}

/// Gives a user without a client ID pattern its name as its only client ID. See [`client_binding::binds_new_users`].
pub(super) fn bind_by_default(new: &mut NewUser) -> Result<(), Problem> {
    if new.client_id.is_some() || new.superuser {
        return Ok(());
    }
    if new.name.contains(['*', '%']) {
        let message =
            "a rule allows topics by client ID, so a user whose name contains * or % needs a client_id";
        return Err(Problem::invalid(message, "send its client ID, or * for any").at("client_id"));
    }
    new.client_id = Some("%u".to_owned());
    Ok(())
}

pub(super) fn creation_time(admin: &Admin, names: &std::collections::BTreeSet<&str>) -> u64 {
    // The oldest user holds a shared name, so a new one must be younger whatever this node's clock says.
    let catalog = admin.catalog();
    let namesake =
        names.iter().filter_map(|name| catalog.namesakes(name).next_back()).map(|(created, _)| created).max();
    admin.now().max(namesake.map_or(0, |created| created + 1))
}

pub(super) fn new_user(tenant: String, new: NewUser, hash: String, created: u64) -> UserObject {
    UserObject {
        tenant,
        name: new.name,
        hash,
        client_id: new.client_id,
        attributes: new.attributes,
        client_type: new.client_type,
        groups: new.groups,
        superuser: new.superuser,
        enabled: new.enabled.unwrap_or(true),
        created,
        needs_prefix: false,
        replaced_hashes: Vec::new(),
        password_history: Vec::new(),
    }
}

/// Creates a user. The user can log in once the request returns.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/users", tag = "users", request_body = NewUser,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 201, body = UserView), (status = "4XX", body = Problem)))]
pub async fn create(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(mut new): Body<NewUser>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    caller.may_write()?;
    check_new(&new)?;
    check_can_create(&caller, &tenant, &new.name)?;
    let hash = hash_of(&caller, new.password.take(), new.hash.take()).await?.unwrap_or_default();
    let view = caller
        .requester()
        .change(|admin| async move {
            check_can_create(&caller, &tenant, &new.name)?;
            if client_binding::binds_new_users(&admin, &tenant) {
                bind_by_default(&mut new)?;
            }
            let created = creation_time(&admin, &[&*new.name].into());
            let user = new_user(tenant, new, hash, created);
            store_user(&caller, &admin, user).await
        })
        .await?;
    Ok(json_with_etag(201, view.revision, &view))
}

fn check_can_create(caller: &Caller, tenant: &str, name: &str) -> Result<(), Problem> {
    caller.tenant(tenant)?;
    owned_by_file(&caller.admin, tenant, caller.reader())?;
    if caller.admin.state().get::<UserObject>(&[tenant, name]).is_some() {
        return Err(Problem::exists("user", "change the existing one, or choose another name").at("name"));
    }
    Ok(())
}

/// The user that a request changes.
pub(super) fn find_changeable(caller: &Caller, tenant: &str, name: &str) -> Result<UserObject, Problem> {
    caller.tenant(tenant)?;
    owned_by_file(&caller.admin, tenant, caller.reader())?;
    let stored = caller.admin.state().get::<UserObject>(&[tenant, name]).cloned();
    let stored = stored.ok_or_else(|| Problem::missing("user"))?;
    caller.check_match(stored.revision)?;
    Ok(stored.value)
}

/// Stores and applies a user.
async fn store_user(caller: &Caller, admin: &Arc<Admin>, user: UserObject) -> Result<UserView, Problem> {
    let revision = caller.store(admin, user.clone()).await?;
    let warning = client_binding::warning_about_users(admin, &user.tenant, std::slice::from_ref(&user));
    Ok(UserView { warnings: Vec::from_iter(warning), ..view(&Stored { value: user, revision }) })
}

/// Returns a user.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/users/{user}", tag = "users",
    params(("tenant" = String, Path, description = "The tenant"), ("user" = String, Path, description = "User name")),
    responses((status = 200, body = UserView), (status = "4XX", body = Problem)))]
pub async fn read(
    caller: Caller,
    Names((tenant, user)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    let stored = caller.admin.state().get::<UserObject>(&[&tenant, &user]).cloned();
    let stored = stored.ok_or_else(|| Problem::missing("user"))?;
    Ok(json_with_etag(200, stored.revision, &view(&stored)))
}

/// Updates a user. A connection ends if its login would now fail or give other permissions.
#[utoipa::path(patch, path = "/api/v1/tenants/{tenant}/users/{user}", tag = "users", request_body = UserChange,
    params(("tenant" = String, Path, description = "The tenant"), ("user" = String, Path, description = "User name")),
    responses((status = 200, body = UserView), (status = "4XX", body = Problem)))]
pub async fn change(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Body(change): Body<UserChange>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    caller.may_write()?;
    check_groups(change.groups.as_deref().unwrap_or_default())?;
    if let Some(attributes) = &change.attributes {
        check_attributes(attributes)?;
    }
    if let Some(pattern) = change.client_id.as_deref().filter(|pattern| !pattern.is_empty()) {
        check_pattern(pattern, &name)?;
    }
    let (was_scram, sets_password) =
        (is_scram(&find_changeable(&caller, &tenant, &name)?.hash), change.password.is_some());
    let hash = match change.password {
        // Any other hash would end the user's SCRAM logins.
        Some(password) if was_scram => {
            let password = Zeroizing::new(password);
            check_credential(Some(&password), change.hash.as_deref())?;
            Some(scram_verifier(&caller, password).await?)
        }
        password => hash_of(&caller, password, change.hash).await?,
    };
    let view = caller
        .requester()
        .change(|admin| async move {
            let mut user = find_changeable(&caller, &tenant, &name)?;
            if sets_password && is_scram(&user.hash) != was_scram {
                let what = "change not applied: another request changed the user's kind of hash";
                return Err(Problem { message: what.to_owned(), ..Problem::write_conflict() });
            }
            user.hash = hash.unwrap_or(user.hash);
            if let Some(pattern) = change.client_id {
                user.client_id = Some(pattern).filter(|pattern| !pattern.is_empty());
            }
            user.client_type = change.client_type.or(user.client_type);
            user.attributes = change.attributes.unwrap_or(user.attributes);
            user.groups = change.groups.unwrap_or(user.groups);
            user.superuser = change.superuser.unwrap_or(user.superuser);
            user.enabled = change.enabled.unwrap_or(user.enabled);
            store_user(&caller, &admin, user).await
        })
        .await?;
    Ok(json_with_etag(200, view.revision, &view))
}

/// Deletes a user. Its clients are disconnected, and their persistent sessions remain.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/users/{user}", tag = "users",
    params(("tenant" = String, Path, description = "The tenant"), ("user" = String, Path, description = "User name")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    let (of, reader) = (tenant.clone(), caller.reader());
    let check = move |admin: &Admin, _: Option<&UserObject>| owned_by_file(admin, &of, reader);
    caller.remove("user", &[&tenant, &name], check).await
}
