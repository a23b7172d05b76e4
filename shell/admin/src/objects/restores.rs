//! The stored marker of a tenant's online restore.

use super::listeners::ListenerObject;
use mast_base::model::records::{Object, TenantObject};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Keeps a tenant closed from the deletion of its old data until the backup is loaded. It does not belong to the tenant, so
/// that it outlasts the deletion, together with what the tenant keeps.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestoreObject {
    /// The record that the tenant gets. It has the former creation time, to which usage and audit records refer.
    pub record: TenantObject,
    pub listeners: Vec<ListenerObject>,
    /// Identifies the attempt. In a cluster, it is also the node ID of the restored sessions' first owner.
    pub attempt: u64,
    /// The edge that runs the attempt, until that has failed.
    pub runner: Option<Runner>,
    /// The deletion removes the tenant's own record of these, so a repeated restore takes them from here.
    #[serde(default)]
    pub restrictions: Restrictions,
}

/// How the restored objects differ from a backup's, because of what was forbidden or erased after it. An object is identified by
/// its kind, followed by its name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Restrictions {
    /// The objects that replace or join the backup's, with their stored values.
    pub kept: Vec<(Vec<String>, String)>,
    /// The backup's objects that are not restored.
    pub omitted: BTreeSet<Vec<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Runner {
    pub name: String,
    /// The ID in its lease.
    pub node: u64,
}

impl Object for RestoreObject {
    const KIND: &'static str = "tenant_restore";

    fn name(&self) -> Vec<String> {
        vec![self.record.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        None
    }

    fn shown(&self) -> Value {
        json!({ "tenant": self.record.name })
    }
}
