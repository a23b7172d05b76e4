//! Stores what the configuration file's services and shared connectors select, so that all edges follow one definition.
//! [`mast_jobs::file_versions`] decides whose file that is.

use super::{Scope, settle};
use crate::objects::services::ServiceObject;
use crate::objects::shared_connectors::{FileDefinition, Selection, SharedConnectorObject};
use crate::resources::services::check_new;
use crate::{Admin, SELF};
use mast_base::model::problem::Problem;
use mast_jobs::file_versions::FileVersions;
use std::sync::Arc;

/// How often storing a definition is tried if other edges do the same.
const MAX_ATTEMPTS: usize = 3;

/// What this node's file defines.
#[derive(Clone)]
enum Definition {
    Service(ServiceObject),
    Connector { name: String, selection: Selection },
}

/// Whose definition applies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    OwnFile,
    OtherEdge,
}

pub(crate) fn checksum(definition: &impl serde::Serialize) -> u32 {
    crc32fast::hash(&serde_json::to_vec(definition).unwrap_or_default())
}

/// Notes this node's version, and returns whether it replaces the stored one.
fn note_version(admin: &Admin, versions: &mut FileVersions, checksum: u32) -> bool {
    let Some(edge) = admin.edge.get() else {
        *versions = FileVersions::default();
        return true;
    };
    let running = edge.members.edges();
    versions.note(&admin.control.config().node_name, checksum, |name| running.contains(name))
}

async fn store_service(admin: &Admin, own: ServiceObject) -> Result<Source, Problem> {
    let former = admin.state().service(&own.name).cloned();
    if former.is_none() {
        check_new(admin, &own.name)?;
    }
    let mut versions = former.as_ref().map(|former| former.file_versions.clone()).unwrap_or_default();
    let decides = note_version(admin, &mut versions, checksum(&own));
    let mut service = match &former {
        Some(former) if !decides => former.clone(),
        Some(_) | None => own.clone(),
    };
    service.file_versions = versions;
    let source = if service.settings() == own.settings() { Source::OwnFile } else { Source::OtherEdge };
    if former.as_ref() != Some(&service) {
        let mut batch = admin.batch(SELF);
        batch.put(&admin.state(), service)?;
        admin.commit(batch).await?;
    }
    Ok(source)
}

async fn store_connector(admin: &Admin, name: &str, own: Selection) -> Result<Source, Problem> {
    let stored = admin.state().get::<SharedConnectorObject>(&[name]).map(|stored| stored.value.clone());
    if stored.as_ref().is_some_and(SharedConnectorObject::is_deleted) {
        return Ok(Source::OwnFile);
    }
    let former = stored.as_ref().and_then(SharedConnectorObject::file_definition);
    let mut versions = former.map(|former| former.versions.clone()).unwrap_or_default();
    let decides = note_version(admin, &mut versions, checksum(&own));
    let selection = match former {
        Some(former) if !decides => former.selection.clone(),
        Some(_) | None => own.clone(),
    };
    let source = if selection == own { Source::OwnFile } else { Source::OtherEdge };
    let definition = FileDefinition { selection, versions };
    if former != Some(&definition) {
        let mut batch = admin.batch(SELF);
        batch.put(&admin.state(), SharedConnectorObject::with_file_definition(name, stored, definition))?;
        admin.commit(batch).await?;
    }
    Ok(source)
}

async fn store(admin: Arc<Admin>, definition: Definition) -> Result<Source, Problem> {
    match definition {
        Definition::Service(service) => store_service(&admin, service).await,
        Definition::Connector { name, selection } => store_connector(&admin, &name, selection).await,
    }
}

/// Stores the definitions of the configuration, and sets up the groups of all services. Returns warnings.
pub(crate) async fn apply_configured(admin: &Arc<Admin>) -> Vec<String> {
    let config = admin.control.config();
    let mut definitions = Vec::new();
    for (name, service) in &config.services {
        let service = ServiceObject::new(name, service.clone(), None);
        definitions.push((format!("the service {name}"), Definition::Service(service)));
    }
    // A single node follows its file.
    if admin.is_shared() {
        for (name, shared) in &config.shared_connectors {
            let definition = Definition::Connector { name: name.clone(), selection: Selection::of(shared) };
            definitions.push((format!("the shared connector {name}"), definition));
        }
    }
    let mut warnings = Vec::new();
    for (subject, definition) in definitions {
        let mut outcome = Err(Problem::write_conflict());
        for _ in 0..MAX_ATTEMPTS {
            if outcome.as_ref().is_err_and(Problem::is_write_conflict) {
                let definition = definition.clone();
                outcome = admin.change(move |admin| store(admin, definition)).await;
            }
        }
        match outcome {
            Ok(Source::OwnFile) => {}
            Ok(Source::OtherEdge) => {
                warnings.push(format!(
                    "{subject} follows another edge's file, which has changed later than this one"
                ));
            }
            Err(problem) => warnings.push(format!("{subject} was not applied: {}", problem.message)),
        }
    }
    warnings.extend(settle(admin, Scope::Services).await.err().map(|problem| problem.message));
    for warning in &warnings {
        mast_base::error!("{warning}");
    }
    warnings
}
