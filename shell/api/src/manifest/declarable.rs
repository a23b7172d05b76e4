//! What a stored object provides to be exported and applied.

use super::format::{Mistake, Resource, Spec};
use crate::change::describe_errors;
use crate::wire::Caller;
use mast_admin::state::Kind;
use mast_admin::{Admin, Batch};
use mast_base::model::problem::Problem;
use mast_base::user_file::mistakes::MAX_SHOWN;
use mast_config::ConfigErrors;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// A resource as it should be.
pub(super) struct Wanted<'a> {
    pub caller: &'a Caller,
    pub resource: &'a Resource,
    /// Its known keys, including the stored values of those that it keeps.
    pub spec: Spec,
    pub dry_run: bool,
    /// The sender checks its whole plan for cycles of local connectors.
    pub cycles_checked: bool,
}

impl Wanted<'_> {
    pub fn tenant(&self) -> String {
        self.resource.tenant.clone().unwrap_or_default()
    }

    pub fn name(&self) -> String {
        self.resource.name.clone()
    }

    /// Reads the keys into a type whose fields all have defaults.
    pub fn typed<T: DeserializeOwned>(&self) -> Result<T, Mistakes> {
        typed(&self.spec, &json!({}))
    }
}

/// Reads keys into a type, and reports each invalid one. `sample` is a valid value with only the required keys.
pub(super) fn typed<T: DeserializeOwned>(spec: &Spec, sample: &Value) -> Result<T, Mistakes> {
    let error = match serde_json::from_value(json!(spec)) {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    let mut mistakes = Mistakes::default();
    for (key, value) in spec {
        let mut alone = sample.clone();
        alone[key] = value.clone();
        if let Err(error) = serde_json::from_value::<T>(alone) {
            mistakes.add(key, format!("{key}: {error}"));
        }
    }
    for key in sample.as_object().into_iter().flat_map(|sample| sample.keys()) {
        if !spec.contains_key(key) {
            mistakes.add("", format!("{key} is required"));
        }
    }
    Err(if mistakes.0.is_empty() { Mistakes::at("", error.to_string()) } else { mistakes })
}

/// The fields of a value, without those that are null, false, zero or empty.
pub(super) fn spec_of(value: &impl Serialize) -> Spec {
    let mut spec: Spec = serde_json::from_value(json!(value)).unwrap_or_default();
    let unset = [json!(null), json!(false), json!(0), json!(""), json!([]), json!({})];
    spec.retain(|_, value| !unset.contains(value));
    spec
}

#[derive(Default)]
pub(super) struct Mistakes(pub Vec<Mistake>);

impl Mistakes {
    pub fn at(key: &str, message: impl Into<String>) -> Mistakes {
        Mistakes(vec![Mistake { key: key.to_owned(), message: message.into() }])
    }

    /// `prefix` is the path of the settings' section in the configuration file.
    pub fn of_settings(errors: ConfigErrors, prefix: &str) -> Mistakes {
        let mut mistakes = Mistakes::default();
        for one in errors.0.into_iter().map(|error| ConfigErrors(vec![error])) {
            let (key, message) = describe_errors(&one, prefix);
            mistakes.add(key, message);
        }
        mistakes
    }

    /// Whether it has more than a refusal shows, and ignores further ones.
    pub const fn is_full(&self) -> bool {
        self.0.len() > MAX_SHOWN
    }

    pub fn add(&mut self, key: &str, message: impl Into<String>) {
        if !self.is_full() {
            self.0.extend(Mistakes::at(key, message).0);
        }
    }

    /// Adds a failure, at `key` unless it names its own.
    pub fn check<T>(&mut self, key: &str, result: Result<T, impl Into<Mistakes>>) -> Option<T> {
        let add = |found: Mistakes| {
            found
                .0
                .into_iter()
                .for_each(|one| self.add(if one.key.is_empty() { key } else { &one.key }, one.message));
        };
        result.map_err(Into::into).map_err(add).ok()
    }

    pub fn or<T>(self, value: T) -> Result<T, Mistakes> {
        if self.0.is_empty() { Ok(value) } else { Err(self) }
    }
}

impl From<Problem> for Mistakes {
    fn from(problem: Problem) -> Mistakes {
        let key = problem.field.unwrap_or_default();
        // The hint of an invalid value speaks of API requests.
        match problem.code {
            "invalid" => Mistakes::at(key, problem.message),
            _ => Mistakes::at(key, format!("{}; {}", problem.message, problem.hint)),
        }
    }
}

pub(super) struct Change<T> {
    pub former: Option<T>,
    pub object: T,
}

pub(super) trait Declarable: Kind + Clone + Send + Sync + 'static {
    /// Whether only a global caller can change it.
    const GLOBAL_ONLY: bool = false;

    /// Its keys in normal form, with secrets in clear.
    fn spec(&self) -> Spec;

    /// Validates the wanted state, and changes nothing.
    fn build(
        wanted: &Wanted<'_>,
        former: Option<&Self>,
    ) -> impl Future<Output = Result<Self, Mistakes>> + Send;

    /// Its resource's tenant and name.
    fn id(&self) -> (Option<String>, String) {
        let name = self.name().into_iter().nth(usize::from(self.tenant().is_some()));
        (self.tenant().map(str::to_owned), name.unwrap_or_default())
    }

    fn find(admin: &Admin, resource: &Resource) -> Option<Self> {
        let name = Some(resource.name.as_str()).filter(|name| !name.is_empty());
        let key = Vec::from_iter(resource.tenant.as_deref().into_iter().chain(name));
        admin.state().get::<Self>(&key).map(|stored| stored.value.clone())
    }

    /// Whether it is exported, and can be pruned. Objects of the configuration file and expired ones are not.
    fn is_exported(&self, _: &Admin) -> bool {
        true
    }

    /// Fails if the caller may neither see nor change it, although it is in the caller's tenant.
    fn check_access(&self, _: &Caller) -> Result<(), Problem> {
        Ok(())
    }

    /// Whether the wanted state is the same as no object.
    fn is_void(&self, _: &Admin) -> bool {
        false
    }

    /// Whether pruning leaves it alone, because the caller depends on it.
    fn is_needed_by(&self, _: &Caller) -> bool {
        false
    }

    fn claims(&self) -> Vec<String> {
        Vec::new()
    }

    /// The limit on its owner's objects of this kind, and how many more it allows.
    fn room(&self, _: &Caller) -> Option<(String, usize)> {
        None
    }

    /// Checks it against the objects of its kind that come before it in the request.
    fn check_beside(&self, _: &[&Self]) -> Result<(), Mistakes> {
        Ok(())
    }

    /// Adds it to a transaction's batch, and repeats the checks that another change can have invalidated.
    fn add_to(self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem> {
        batch.put(&admin.state(), self)
    }

    fn store(
        caller: &Caller,
        changes: Vec<Change<Self>>,
    ) -> impl Future<Output = Result<(), Problem>> + Send {
        commit(caller, changes.into_iter().map(|change| change.object).collect(), Vec::new())
    }

    fn delete(caller: &Caller, objects: Vec<Self>) -> impl Future<Output = Result<(), Problem>> + Send {
        commit(caller, Vec::new(), objects)
    }
}

/// Stores and deletes objects in one commit.
pub(super) async fn commit<T: Declarable>(
    caller: &Caller,
    stored: Vec<T>,
    deleted: Vec<T>,
) -> Result<(), Problem> {
    let committed = caller.requester().change(|admin| {
        let caller = caller.duplicate();
        async move {
            let mut batch = admin.batch(&caller.who);
            for object in stored {
                object.id().0.map(|tenant| caller.tenant(&tenant)).transpose()?;
                batch.put(&admin.state(), object)?;
            }
            deleted.iter().for_each(|object| batch.delete(object));
            admin.commit(batch).await
        }
    });
    committed.await.map(|_| ())
}
