//! Decides whether a node may start in a role, given its data directory. It does no I/O.

use super::contents::Contents;
use super::file::{Identity, Kind};
use mast_cluster::core_data::Membership;
use mast_config::Role;
use std::fmt;
use std::path::PathBuf;

/// How a role contradicts a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    SingleNodeInCluster,
    MissingStore,
    MissingCluster,
    CoreAsEdge,
    MissingPeers,
}

/// A start that is asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub role: Role,
    /// As a core node, it would not wait for others.
    pub is_alone: bool,
}

/// The kind of node that a directory belongs to. `None` if it suits any.
pub(super) fn former_kind(identity: Option<&Identity>, contents: &Contents) -> Option<Kind> {
    identity.map(|identity| identity.role).or(contents.kind())
}

/// Whether other core nodes may have data that this one lacks. The file counts only once the replicas are gone.
pub(super) fn has_had_peers(identity: Option<&Identity>, contents: &Contents) -> bool {
    match contents.membership() {
        Membership::WithPeers => true,
        Membership::Alone => false,
        Membership::Empty => identity.is_some_and(|identity| !identity.cores.is_empty()),
    }
}

pub(super) fn conflict(identity: Option<&Identity>, contents: &Contents, start: Start) -> Option<Conflict> {
    match (former_kind(identity, contents), start.role) {
        (Some(Kind::Single), Role::AllInOne) if !contents.has_store => Some(Conflict::MissingStore),
        (Some(Kind::Single), Role::Edge | Role::CoreEdge) => Some(Conflict::SingleNodeInCluster),
        (Some(Kind::Core | Kind::Edge), Role::AllInOne) => Some(Conflict::MissingCluster),
        (Some(Kind::Core), Role::Edge) => Some(Conflict::CoreAsEdge),
        (_, Role::Core | Role::CoreEdge) if start.is_alone && has_had_peers(identity, contents) => {
            Some(Conflict::MissingPeers)
        }
        (None | Some(Kind::Single), Role::AllInOne)
        | (None | Some(Kind::Edge), Role::Edge)
        | (None | Some(Kind::Core | Kind::Edge), Role::CoreEdge)
        | (_, Role::Core) => None,
    }
}

/// A start was refused. The message says what to do.
#[derive(Debug)]
pub(crate) struct Refusal {
    conflict: Conflict,
    data_dir: PathBuf,
    /// The node that the directory belongs to, in words.
    owner: String,
    /// Its former `cluster.cores`, if they are known.
    cores: Vec<String>,
    has_store: bool,
}

impl Refusal {
    pub(super) fn new(
        conflict: Conflict,
        data_dir: PathBuf,
        identity: Option<Identity>,
        contents: &Contents,
    ) -> Refusal {
        let is_edge = conflict == Conflict::MissingCluster
            && former_kind(identity.as_ref(), contents) == Some(Kind::Edge);
        let node = match (&identity, is_edge) {
            (Some(identity), true) => format!("the edge {}", identity.name),
            (Some(identity), false) => format!("the core node {}", identity.name),
            (None, true) => "an edge".to_owned(),
            (None, false) => "a core node".to_owned(),
        };
        let owner = match contents.cluster_id().or_else(|| identity.as_ref()?.cluster.clone()) {
            Some(cluster) => format!("{node} of cluster {cluster}"),
            None => node,
        };
        Refusal {
            conflict,
            data_dir,
            owner,
            cores: identity.map(|identity| identity.cores).unwrap_or_default(),
            has_store: contents.has_store,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Refusal { owner, cores, .. } = self;
        let directory = self.data_dir.display();
        let forget = format!("`mast cluster forget --data-dir {directory}`");
        match self.conflict {
            Conflict::SingleNodeInCluster => write!(
                f,
                "{directory} belongs to a single node, but the configuration makes it part of a cluster, which would not have \
                 its data.\nTo keep the single node, remove the [cluster] section or --role. To move its data into a new \
                 cluster, run `mast cluster init` or `mast cluster join` here. To join without its data, run {forget}. \
                 For a cluster without a token, run \
                 `mast backup FILE --data-dir {directory}` without that section, then {forget}, and then `mast restore` \
                 into the cluster: see \"Move data\" in the manual."
            ),
            Conflict::MissingStore => write!(
                f,
                "{directory} belongs to a single node, but its store is missing.\nCheck that its disk is mounted, or run \
                 `mast restore` with a backup. To start empty instead, run {forget}."
            ),
            Conflict::MissingCluster if self.has_store => write!(
                f,
                "{directory} belongs to {owner}, but the configuration has no [cluster] section with a role.\nPut it back. To \
                 start an empty single node instead, run {forget}. To return to the single node whose store is still there, \
                 move `identity` and `nats` out of the directory; it has nothing that the cluster has stored."
            ),
            Conflict::MissingCluster => write!(
                f,
                "{directory} belongs to {owner}, but the configuration has no [cluster] section with a role.\nPut it back. To \
                 start an empty single node instead, run {forget}."
            ),
            Conflict::CoreAsEdge => write!(
                f,
                "{directory} belongs to {owner}, but cluster.role is \"edge\", so the cluster would lose its replicas.\nSet the \
                 role to \"core\" or \"core,edge\". To make it an edge, run {forget}, and `mast cluster remove` for its name."
            ),
            Conflict::MissingPeers => {
                write!(
                    f,
                    "{directory} belongs to {owner}, which had other core nodes, but cluster.cores names none. Whatever it \
                     acknowledged alone would be lost when they return.\nPut cluster.cores back"
                )?;
                if !cores.is_empty() {
                    write!(f, ", which was {cores:?}")?;
                }
                write!(
                    f,
                    ". If their data is gone, follow \"Two of three disks are lost\" in the manual. To start an empty cluster \
                     instead, run {forget}."
                )
            }
        }
    }
}

impl std::error::Error for Refusal {}
