//! Grows a single core into a cluster of several. Once clustered, nats-server does not serve the streams that it
//! created while alone, and soon deletes them, unless they are adopted: created again on that same server. Hard links
//! protect their files until then.
//!
//! The streams take no messages until they are replicated. When nats-server raises a stream's replica count from one, it
//! takes a snapshot, but stores messages outside the Raft log for a moment longer. After a crash, each replica cuts its
//! stream back to that snapshot, and waits for a leader that has those messages. If all have crashed, there is none.

use crate::members::{Members, Part};
use mast_nats::api::{Api, ApiError};
use mast_nats::log::streams::placement;
use mast_obs::health::Component;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

/// The subject on which a growing core responds, so that a starting edge does not mistake the cluster for a new one.
pub(super) const GROWING_SUBJECT: &str = "mast.core.growing";
const ADOPTED_BY: &str = "mast.adopted_by";
/// JetStream's error code.
const STREAM_NOT_FOUND: u64 = 10059;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A core that has been silent for longer does not count as running.
const MAX_SILENCE: Duration = Duration::from_secs(10);

const LIVE: &str = "jetstream/MAST/streams";
/// The saved streams, while no other core has a replica and the growth can be undone.
const SAVED: &str = "before-growth";
/// Their name from then on. Only their configurations are still used.
const COMMITTED: &str = "growing";

#[derive(Debug, thiserror::Error)]
enum AdoptionError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(
        "the other cores already have data; stop them and all edges, and start them with empty data directories"
    )]
    Taken,
    #[error("nats-server has discarded it; restart this core to restore it")]
    Discarded,
    #[error("it is being copied")]
    Copying,
}

/// An unfinished growth.
pub(super) struct Growth {
    home: PathBuf,
    /// The streams' configurations from before the growth.
    configs: Vec<Value>,
}

/// The cluster that a core grows into.
pub(super) struct Target {
    pub account: Api,
    /// The name of this core's server.
    pub core: String,
    pub replicas: u8,
    pub members: Arc<Members>,
    pub health: Component,
}

impl Target {
    async fn wait_for_cores(&self) {
        loop {
            // The list of members omits this core.
            let mut running = 1;
            for (member, silence, has_stopped) in self.members.remembered() {
                if member.part == Part::Core && !has_stopped && silence < MAX_SILENCE {
                    running += 1;
                }
            }
            if running >= usize::from(self.replicas) {
                return;
            }
            self.wait(&format!("waiting for the new cores: {running} of {} are running", self.replicas))
                .await;
        }
    }

    async fn wait(&self, reason: &str) {
        self.health.not_ready(reason);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// All streams complete one step before any begins the next. Each step can be repeated.
#[derive(Clone, Copy)]
enum Step {
    Adopt,
    Replicate,
    Resume,
}

fn name_of(config: &Value) -> &str {
    config["name"].as_str().unwrap_or_default()
}

fn read_configs(streams: &Path) -> io::Result<Vec<Value>> {
    let mut configs = Vec::new();
    for entry in fs::read_dir(streams)? {
        let mut config: Value = serde_json::from_slice(&fs::read(entry?.path().join("meta.inf"))?)?;
        if let Some(settings) = config.as_object_mut() {
            settings.remove("Created");
        }
        configs.push(config);
    }
    Ok(configs)
}

/// A stream's configuration while it is being replicated.
fn paused(original: &Value, core: &str) -> Value {
    let mut config = original.clone();
    config["metadata"][ADOPTED_BY] = json!(core);
    config["placement"] = Value::Null;
    // A sealed stream takes no messages anyway, and could not be resumed.
    if original["sealed"] != true {
        placement::pause(&mut config);
    }
    config
}

/// Raises a stream's replica count. Fails until all replicas are complete.
async fn replicate(api: &Api, original: &Value, target: &Target) -> Result<(), AdoptionError> {
    let info = api.stream_request("STREAM.INFO", &Value::Null).await?;
    if !info["cluster"]["desired"].is_null() {
        return Err(AdoptionError::Copying);
    }
    let replicas = info["config"]["num_replicas"].as_u64().unwrap_or(1);
    if replicas < u64::from(target.replicas) || !info["config"]["placement"].is_null() {
        let mut config = paused(original, &target.core);
        config["num_replicas"] = json!(target.replicas);
        api.stream_request("STREAM.UPDATE", &config).await?;
        return Err(AdoptionError::Copying);
    }
    Ok(())
}

/// Lets a stream take messages again.
async fn resume(api: &Api, original: &Value) -> Result<(), AdoptionError> {
    let mut config = api.stream_request("STREAM.INFO", &Value::Null).await?["config"].take();
    if placement::is_paused(&config) {
        config["subjects"] = original["subjects"].clone();
        api.stream_request("STREAM.UPDATE", &config).await?;
    }
    Ok(())
}

fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            link_tree(&entry.path(), &target)?;
        } else {
            fs::hard_link(entry.path(), target)?;
        }
    }
    fs::File::open(to)?.sync_all()
}

/// Like [`link_tree`], but `to` appears complete or not at all.
fn link_atomically(from: &Path, to: &Path, home: &Path) -> io::Result<()> {
    let partial = home.join("partial");
    if partial.exists() {
        fs::remove_dir_all(&partial)?;
    }
    link_tree(from, &partial)?;
    let parent = to.parent().unwrap_or(home);
    fs::create_dir_all(parent)?;
    fs::rename(partial, to)?;
    fs::File::open(parent)?.sync_all()
}

impl Growth {
    /// Saves the streams before a clustered server starts in `home`. Returns `None` unless there are streams from
    /// running alone.
    pub fn prepare(home: &Path) -> io::Result<Option<Growth>> {
        let committed = home.join(COMMITTED);
        if committed.exists() {
            return Ok(Some(Growth { home: home.to_owned(), configs: read_configs(&committed)? }));
        }
        let live = home.join(LIVE);
        let saved = home.join(SAVED);
        if !saved.exists() {
            if !live.exists() || home.join("jetstream/SYS/_js_/_meta_").exists() {
                return Ok(None);
            }
            link_atomically(&live, &saved, home)?;
        }
        let configs = read_configs(&saved)?;
        for config in &configs {
            let stream = live.join(name_of(config));
            if config["sealed"] == true {
                if mast_nats::cluster_record::level(config) == mast_nats::cluster_record::SINGLE_STREAM {
                    fs::remove_dir_all(&saved)?;
                    return Err(io::Error::other(
                        "a migration is unfinished; run this core alone until an edge is ready",
                    ));
                }
                // A sealed stream cannot be adopted. This one is empty, so it is created anew.
                if stream.exists() {
                    fs::remove_dir_all(stream)?;
                }
            } else if !stream.exists() {
                link_atomically(&saved.join(name_of(config)), &stream, home)?;
            }
        }
        Ok(Some(Growth { home: home.to_owned(), configs }))
    }

    /// Undoes a growth that is not committed. Call it before starting an unclustered server in `home`.
    pub fn abandon(home: &Path) -> io::Result<()> {
        if home.join(SAVED).exists()
            && let Some(growth) = Growth::prepare(home)?
        {
            growth.restore_configs()?;
            let raft = home.join("jetstream/SYS/_js_");
            if raft.exists() {
                fs::remove_dir_all(raft)?;
            }
            growth.delete_copy(SAVED)?;
        }
        Ok(())
    }

    /// Reverts the changes that adoption has made to the streams' configurations. The messages stay as they are.
    fn restore_configs(&self) -> io::Result<()> {
        for config in &self.configs {
            if config["sealed"] == true {
                continue;
            }
            let saved = self.home.join(SAVED).join(name_of(config));
            let live = self.home.join(LIVE).join(name_of(config));
            for file in ["meta.inf", "meta.sum"] {
                if live.join(file).exists() {
                    fs::remove_file(live.join(file))?;
                }
                fs::hard_link(saved.join(file), live.join(file))?;
            }
            fs::File::open(live)?.sync_all()?;
        }
        Ok(())
    }

    /// Rules out an undo, after which the new cores could return with outdated replicas.
    fn commit(&self) -> io::Result<()> {
        let saved = self.home.join(SAVED);
        if saved.exists() {
            fs::rename(saved, self.home.join(COMMITTED))?;
        }
        fs::File::open(&self.home)?.sync_all()
    }

    /// Deletes the saved streams. They are renamed first, so that a partly deleted copy is never restored.
    fn delete_copy(&self, name: &str) -> io::Result<()> {
        let obsolete = self.home.join("partial");
        fs::rename(self.home.join(name), &obsolete).and_then(|()| fs::remove_dir_all(obsolete))
    }

    /// Recreates one stream on this core, where nats-server finds its existing files.
    async fn adopt(&self, api: &Api, original: &Value, core: &str) -> Result<(), AdoptionError> {
        match api.stream_request("STREAM.INFO", &Value::Null).await {
            Ok(info) if info["config"]["metadata"][ADOPTED_BY] != core && original["sealed"] != true => {
                Err(AdoptionError::Taken)
            }
            Ok(_) => Ok(()),
            Err(ApiError::Refused { code: STREAM_NOT_FOUND, .. }) => {
                if original["sealed"] != true && !self.home.join(LIVE).join(api.stream()).exists() {
                    return Err(AdoptionError::Discarded);
                }
                let mut pinned = paused(original, core);
                pinned["sealed"] = json!(false);
                pinned["placement"] = json!({ "tags": [placement::tag(core)] });
                api.stream_request("STREAM.CREATE", &pinned).await?;
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Repeats a step for one stream until it succeeds.
    async fn repeat(&self, step: Step, original: &Value, target: &Target) {
        let api = target.account.for_stream(name_of(original).to_owned());
        loop {
            let result = match step {
                Step::Adopt => self.adopt(&api, original, &target.core).await,
                Step::Replicate => replicate(&api, original, target).await,
                Step::Resume => resume(&api, original).await,
            };
            let Err(error) = result else { return };
            target.wait(&format!("waiting to replicate {} to the new cores: {error}", api.stream())).await;
        }
    }

    async fn complete(&self, step: Step, target: &Target) {
        let mut streams = Vec::new();
        for original in &self.configs {
            streams.push(self.repeat(step, original, target));
        }
        futures_util::future::join_all(streams).await;
    }

    async fn grow(&self, target: &Target) {
        if self.home.join(SAVED).exists() {
            self.complete(Step::Adopt, target).await;
            target.wait_for_cores().await;
        }
        while let Err(error) = self.commit() {
            target.wait(&format!("cannot record the growth in {}: {error}", self.home.display())).await;
        }
        self.complete(Step::Replicate, target).await;
        self.complete(Step::Resume, target).await;
    }

    /// Lets the cluster adopt and replicate all streams. The core is not ready until then.
    pub async fn run(self, target: Target) {
        let client = &target.account.client;
        let respond = async {
            let mut requests = client.subscribe(GROWING_SUBJECT.to_owned()).await.ok()?;
            while let Some(reply) = futures_util::StreamExt::next(&mut requests).await?.reply {
                client.publish(reply.to_string(), "{}".into()).await.ok()?;
            }
            None::<()>
        };
        tokio::select! { () = self.grow(&target) => {} Some(()) = respond => {} }
        if let Err(error) = self.delete_copy(COMMITTED) {
            mast_base::warn!(%error, "failed to delete the copy from before the cluster grew");
        }
        let replicas = target.replicas;
        mast_base::info!(replicas, "this core's data has been replicated to the new cores");
        target.health.ready();
    }
}
