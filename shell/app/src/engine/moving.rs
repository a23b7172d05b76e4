//! Moves a single node's store into a new cluster, as a backup and a restore, before the node starts in its new role.
//!
//! A [`Hold`] keeps all edges and all other moves from starting meanwhile. The old store is only read, so after a crash the copy
//! starts again. A core node whose own store has to give way runs its server until the other move ends, which needs a quorum.

use super::edge_role::stream_options;
use super::offline::{self, Offline};
use super::restore::{Backup, RestoreError};
use super::unused_store;
use crate::identity::{self, Move};
use crate::serve::Context;
use mast_base::clock::Clock;
use mast_cluster::conf::server_name;
use mast_cluster::link::{Guard, Link, start_link_to};
use mast_cluster::moves::{Gate, Precedence, describe_hold};
use mast_config::cluster_token::Token;
use mast_config::{Config, Role};
use mast_nats::LogSettings;
use mast_nats::api::ApiError;
use mast_nats::log::upkeep::hold::{Found, Hold, Revision};
use mast_obs::Health;
use mast_obs::health::Component;
use mast_runtime::backup::file::Totals;
use std::io::{self, BufWriter, Seek, Write};
use std::time::Duration;
use tokio::runtime::Handle;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error(
        "this node's data was not moved, because the cluster has its own: {0}. Nothing has changed in either.\nTo join without \
         its data, run `mast cluster forget` once, and start this node again. To keep this node alone, remove the [cluster] \
         section. To add its tenants to the cluster, do that too, and `mast backup` and `mast restore` each with --tenant. To \
         move this node's data instead, see \"Several nodes with data\" in the manual."
    )]
    Occupied(String),
    #[error(
        "this node's data was not moved, because the cluster is not new: {0}. Nodes of the role core,edge only need a \
         restart with --role core. Then start this node again."
    )]
    Serving(io::Error),
    #[error("moving this node's data failed: {0}. Its store is unchanged, and the next start tries again.")]
    Failed(String),
}

impl From<io::Error> for MoveError {
    fn from(error: io::Error) -> MoveError {
        MoveError::Failed(error.to_string())
    }
}

/// What a start is waiting for or working on, for `/readyz` and the log.
struct Status<'a> {
    health: &'a Health,
    /// Registered at the first report, because most starts have nothing to report.
    component: Option<Component>,
    last: String,
}

impl Status<'_> {
    /// Returns whether the text is new.
    fn show(&mut self, text: &str) -> bool {
        self.component.get_or_insert_with(|| self.health.register("start")).not_ready(text);
        std::mem::replace(&mut self.last, text.to_owned()) != text
    }

    fn step(&mut self, text: &str) {
        self.show(&format!("moving into the cluster: {text}"));
        mast_base::info!("{}", self.last);
    }

    /// Repeats `attempt` until it succeeds or the link fails. Like the link, it has no deadline, because other nodes may start later.
    fn wait_for<T>(
        &mut self,
        guard: &Guard,
        attempt: impl AsyncFn() -> Result<T, String>,
    ) -> Result<T, String> {
        Handle::current().block_on(async {
            loop {
                let problem = tokio::select! {
                    result = attempt() => match result {
                        Ok(value) => return Ok(value),
                        Err(problem) => problem,
                    },
                    reason = guard.failed() => return Err(reason),
                };
                if self.show(&problem) {
                    mast_base::warn!("waiting for the cluster: {problem}");
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        })
    }
}

/// Backs the store up into a file that has no name, and so cannot be left behind.
fn read_store(config: &Config) -> io::Result<Backup> {
    let mut single = config.clone();
    single.cluster.role = Role::AllInOne;
    let mut file = tempfile::tempfile_in(&config.data_dir)?;
    let mut out = BufWriter::new(&file);
    offline::back_up(&single, None, &mut out)?;
    out.flush()?;
    drop(out);
    file.rewind()?;
    Backup::check(file, &mut |_| {}).map_err(io::Error::other)
}

fn describe_failure(error: ApiError) -> String {
    format!("JetStream does not accept the move yet ({error}); start all core nodes")
}

/// What a node finds once no other move is ahead of its own.
enum Turn {
    /// The store has this move's hold.
    Held { is_copying: bool, revision: Revision },
    /// The store has no hold, and may have data.
    Open(Revision),
    /// Another node brings its store, and this one has no data.
    Unneeded,
}

/// A move with its connection to the cluster.
struct Mover<'a, 'b> {
    config: &'a Config,
    local: &'a Move,
    link: &'a Link,
    guard: &'a Guard,
    gate: &'a Gate,
    status: &'a mut Status<'b>,
}

impl Mover<'_, '_> {
    fn insist<T>(&mut self, request: impl AsyncFn() -> Result<T, ApiError>) -> Result<T, MoveError> {
        self.status
            .wait_for(self.guard, async || request().await.map_err(describe_failure))
            .map_err(MoveError::Failed)
    }

    fn hold(&self, is_copying: bool) -> Hold {
        Hold { id: self.local.id().to_owned(), node: self.config.node_name.clone(), is_copying }
    }

    /// Returns `None` if the hold has changed since `seen`.
    fn take_hold(&mut self, is_copying: bool, seen: Revision) -> Result<Option<Revision>, MoveError> {
        let hold = self.hold(is_copying);
        let gate = self.gate;
        self.insist(async || gate.holds.take(&hold, seen).await)
    }

    fn release(&mut self) -> Result<(), MoveError> {
        let Mover { gate, local, .. } = *self;
        self.insist(async || gate.holds.release(local.id()).await)
    }

    /// Waits for any move that is ahead of this one. Creates the store if it is missing.
    fn wait_for_turn(&mut self) -> Result<Turn, MoveError> {
        let gate = self.gate;
        let own = self.hold(false);
        let precedence = self.local.precedence();
        let settings = LogSettings::of(self.config, 0);
        let give_way = |reason: String| if precedence.has_data { Err(reason) } else { Ok(Turn::Unneeded) };
        let attempt = async || {
            let mut found = gate.holds.find().await.map_err(describe_failure)?;
            if found == Found::Missing {
                let census = gate.ask_cores().await;
                if let Some(rival) = census.rival(&own.node, precedence) {
                    return give_way(format!(
                        "{rival} is about to move its data into the cluster instead of this node's"
                    ));
                }
                census.check_complete()?;
                gate.holds.create(&own, &settings).await.map_err(describe_failure)?;
                found = gate.holds.find().await.map_err(describe_failure)?;
            }
            match found {
                Found::Missing => Err("the state bucket does not exist yet".to_owned()),
                // A cloned machine has the same ID.
                Found::Held(hold, revision) if hold.id == own.id && hold.node == own.node => {
                    Ok(Turn::Held { is_copying: hold.is_copying, revision })
                }
                Found::Held(hold, _) => give_way(describe_hold(&hold)),
                Found::Open(revision) if precedence.has_data => Ok(Turn::Open(revision)),
                Found::Open(_) => Ok(Turn::Unneeded),
            }
        };
        self.status.wait_for(self.guard, attempt).map_err(MoveError::Failed)
    }

    /// Opens the cluster's store, unless it has data.
    fn open_empty(&self, backup: &Backup) -> Result<Offline, MoveError> {
        let target = Offline::open_on(self.config, self.link.clone(), &[])?;
        if target.unfinished.is_some() {
            return Err(MoveError::Occupied("it holds an unfinished restore or move".to_owned()));
        }
        let objects = target.state.stored().map_err(io::Error::from)?;
        if let Some(data) = backup.existing_data(&target, &objects)? {
            return Err(MoveError::Occupied(data));
        }
        Ok(target)
    }

    /// Checks the store under this move's hold, and releases that if the move is refused.
    fn check_unused(&mut self, backup: &Backup) -> Result<(), MoveError> {
        self.status.step("checking that the cluster is empty");
        match self.open_empty(backup).and_then(|target| target.check_no_edges().map_err(MoveError::Serving)) {
            Err(refusal @ (MoveError::Occupied(_) | MoveError::Serving(_))) => {
                self.release().and(Err(refusal))
            }
            checked => checked,
        }
    }

    /// Gets the hold on a store that has no data, except from an earlier attempt of this move. Returns false if this node's store
    /// need not move. It repeats a step only after the hold has changed.
    fn claim(&mut self, backup: &Backup) -> Result<bool, MoveError> {
        loop {
            match self.wait_for_turn()? {
                Turn::Unneeded => return Ok(false),
                Turn::Open(revision) => {
                    // A hold would keep the edges of a cluster that is in use from restarting.
                    self.open_empty(backup)?;
                    self.take_hold(false, revision)?;
                }
                Turn::Held { is_copying, revision } => {
                    if !is_copying {
                        self.check_unused(backup)?;
                    }
                    if self.take_hold(true, revision)?.is_some() {
                        return Ok(true);
                    }
                }
            }
        }
    }

    fn copy(&mut self, backup: &Backup) -> Result<(), MoveError> {
        self.status.step(&format!("copying {}", backup.totals));
        let mut target = Offline::open_on(self.config, self.link.clone(), &backup.tenants)?;
        let clock = Clock::new();
        let mut due = clock.mono();
        let mut progress = |totals: &Totals| {
            if clock.mono() >= due {
                due = clock.mono().after(PROGRESS_INTERVAL);
                self.status.step(&format!("copied {totals}"));
            }
        };
        backup.restore_into(self.config, &mut target, true, &mut progress).map_err(|error| match error {
            RestoreError::Incomplete(cause) => MoveError::Failed(cause.to_string()),
            other => MoveError::Failed(other.to_string()),
        })?;
        Ok(identity::enter_cluster(self.config, target.cluster_id())?)
    }

    /// `backup` is `None` if the move is decided.
    fn run(&mut self, backup: Option<Backup>) -> Result<(), MoveError> {
        if let Some(backup) = backup {
            let claimed = self.claim(&backup);
            if let Err(MoveError::Occupied(_)) = claimed {
                // Later starts are then refused at once, with an exit code that the service manager does not retry.
                self.local.end()?;
            }
            if !claimed? {
                let line = identity::enter_without_store(self.config)?;
                mast_base::info!("{line}");
                return Ok(());
            }
            self.copy(&backup)?;
        }
        match self.local.keep_store() {
            Ok(kept) => self.status.step(&format!("the old store is kept in {}", kept.display())),
            // A mount point cannot be renamed. An alarm then names the unused store.
            Err(error) => mast_base::warn!(%error, "failed to rename the old store"),
        }
        self.release()?;
        self.local.end()?;
        mast_base::info!("this node's data has moved into the cluster");
        Ok(())
    }
}

/// Connects to the cluster, and completes this node's move if one is due. An edge then waits for that of any other node.
pub(super) fn connect(context: &Context) -> Result<(Link, Guard), String> {
    let Context { config, metrics, health, .. } = context;
    let mut status = Status { health, component: None, last: String::new() };
    let failed = |error: io::Error| MoveError::from(error).to_string();
    let mut local = Move::due(config).map_err(failed)?;
    let mut backup = None;
    let mut _lock = None;
    if let Some(local) = local.as_mut().filter(|local| !local.is_decided()) {
        status.step("reading the store");
        let has_data = !unused_store::is_unused(config);
        let read = read_store(config).map_err(failed)?;
        _lock = identity::lock_store(&config.data_dir).map_err(failed)?;
        let precedence = Precedence { has_data, bytes: read.totals.bytes, ..local.precedence() };
        local.set_precedence(precedence).map_err(failed)?;
        backup = Some(read);
        status.step("connecting");
    }
    // A core node moves its data through the same link as an edge in its process.
    let mut linked = Config::clone(config);
    if linked.cluster.role == Role::Core {
        linked.cluster.role = Role::CoreEdge;
    }
    let expected = identity::expected_cluster(config);
    let (link, guard) =
        Handle::current().block_on(start_link_to(expected.as_ref(), &linked, metrics, health))?;
    if config.cluster.nats.is_some() {
        return Ok((link, guard));
    }
    let options = stream_options(config, &server_name(config), link.clone())?;
    let gate = status.wait_for(&guard, async || Gate::connect(&link, options.clone()).await)?;
    if let Some(local) = &local {
        let mut mover = Mover { config, local, link: &link, guard: &guard, gate: &gate, status: &mut status };
        if let Err(error) = mover.run(backup) {
            Handle::current().block_on(guard.drain());
            return Err(error.to_string());
        }
    }
    if config.cluster.role.has_clients() {
        // Only `mast cluster init` and `join` begin a move, and core nodes of older releases would not respond.
        let checks_cores = matches!(Token::configured(&config.cluster), Ok(Some(_)));
        status.wait_for(&guard, async || gate.check(checks_cores).await)?;
    }
    if let Some(component) = &status.component {
        component.ready();
    }
    Ok((link, guard))
}
