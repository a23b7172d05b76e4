//! Ties API tokens to the person who has created them, so that they end with that person's access.

use crate::Admin;
use crate::state::State;
use mast_base::model::operators::OperatorObject;
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, TokenObject};
use std::collections::BTreeMap;

const TOKENS_PER_COMMIT: usize = crate::Batch::MAX_WRITES / crate::Batch::WRITES_PER_AUDITED;

/// The person behind a token for `tenant` that the caller `who` creates.
///
/// A token passes its person on only within its own scope. The tokens that a global one hands out to tenants are theirs.
pub fn creator(state: &State, who: &str, tenant: Option<&str>) -> Option<String> {
    if who.starts_with("operator:") || who.starts_with("oidc:") {
        return Some(who.to_owned());
    }
    let parent = &state.get::<TokenObject>(&[who])?.value;
    parent.created_by.clone().filter(|_| parent.tenant.as_deref() == tenant)
}

/// A person's tokens in `tenant`, or all of them with `None`. For a token of an earlier release, the audit log names the person.
fn tokens_of(state: &State, person: &str, tenant: Option<&str>) -> Vec<TokenObject> {
    let mut audited = BTreeMap::new();
    for record in state.audit.values().map(|stored| &stored.value) {
        if let Some(id) = record.object.strip_prefix("token/")
            && record.action == "create"
        {
            audited.insert(id, record.who.as_str());
        }
    }
    let mut tokens = Vec::new();
    for token in state.tokens.values().map(|stored| &stored.value) {
        let creator = token.created_by.as_deref().or_else(|| audited.get(token.id.as_str()).copied());
        if creator == Some(person) && (tenant.is_none() || token.tenant.as_deref() == tenant) {
            tokens.push(token.clone());
        }
    }
    tokens
}

/// Fails if only these tokens can administer the broker for good.
fn check_not_last(state: &State, person: &str, revoked: &[TokenObject]) -> Result<(), Problem> {
    let is_permanent =
        |token: &&TokenObject| token.tenant.is_none() && !token.read_only && token.expires.is_none();
    let count = revoked.iter().filter(is_permanent).count();
    if count == 0 || count < state.tokens.values().map(|stored| &stored.value).filter(is_permanent).count() {
        return Ok(());
    }
    let message = format!(
        "this would revoke the last global token with write access and no expiry, which {person} has created"
    );
    Err(Problem::new(
        409,
        "last_token",
        message,
        "create another one as another person, or with `mast token reset`",
    ))
}

/// Revokes the tokens of `person` within the caller's `tenant`, and returns their number. Call it only within [`Admin::change`].
pub async fn revoke(
    admin: &Admin,
    caller: &str,
    tenant: Option<&str>,
    person: &str,
) -> Result<usize, Problem> {
    let tokens = tokens_of(&admin.state(), person, tenant);
    delete(admin, caller, person, &tokens).await
}

/// Revokes the tokens of an account that exceed its new role. Call it only within [`Admin::change`].
pub async fn revoke_above_role(
    admin: &Admin,
    caller: &str,
    account: &OperatorObject,
) -> Result<usize, Problem> {
    let person = format!("operator:{}", account.id);
    let mut tokens = tokens_of(&admin.state(), &person, account.tenant());
    tokens.retain(|token| token.role() > account.role);
    delete(admin, caller, &person, &tokens).await
}

async fn delete(admin: &Admin, caller: &str, person: &str, tokens: &[TokenObject]) -> Result<usize, Problem> {
    check_not_last(&admin.state(), person, tokens)?;
    for part in tokens.chunks(TOKENS_PER_COMMIT) {
        let mut batch = admin.batch(caller);
        part.iter().for_each(|token| batch.delete(token));
        admin.commit(batch).await?;
    }
    Ok(tokens.len())
}
