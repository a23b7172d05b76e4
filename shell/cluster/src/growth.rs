//! Grows a single core into a cluster of several. Once clustered, nats-server does not serve the streams that it
//! created while alone, and soon deletes them, unless they are adopted: created again on that same server. Hard links
//! protect their files until then.

use mast_nats::api::{Api, ApiError};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// The subject on which a growing core responds, so that a starting edge does not mistake the cluster for a new one.
pub(super) const GROWING_SUBJECT: &str = "mast.core.growing";
const ADOPTED_BY: &str = "mast.adopted_by";
/// JetStream's error code.
const STREAM_NOT_FOUND: u64 = 10059;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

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
}

/// The streams that the cluster has yet to adopt.
pub(super) struct Growth {
    live: PathBuf,
    saved: PathBuf,
    configs: Vec<Value>,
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
        let (live, saved) = (home.join("jetstream/MAST/streams"), home.join("before-growth"));
        if !saved.exists() {
            if !live.exists() || home.join("jetstream/SYS/_js_/_meta_").exists() {
                return Ok(None);
            }
            link_atomically(&live, &saved, home)?;
        }
        let mut configs = Vec::new();
        for entry in fs::read_dir(&saved)? {
            let (entry, mut config): (_, Value) = entry.and_then(|entry| {
                Ok((entry.file_name(), serde_json::from_slice(&fs::read(entry.path().join("meta.inf"))?)?))
            })?;
            let stream = live.join(&entry);
            if config["sealed"] == true {
                if mast_nats::cluster_record::level(&config) < mast_nats::cluster_record::PARTITIONED {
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
                link_atomically(&saved.join(&entry), &stream, home)?;
            }
            config.as_object_mut().map(|config| config.remove("Created"));
            configs.push(config);
        }
        Ok(Some(Growth { live, saved, configs }))
    }

    /// Undoes an unfinished growth. Call it before starting an unclustered server in `home`.
    pub fn abandon(home: &Path) -> io::Result<()> {
        if home.join("before-growth").exists()
            && let Some(growth) = Growth::prepare(home)?
        {
            let raft = home.join("jetstream/SYS/_js_");
            if raft.exists() {
                fs::remove_dir_all(raft)?;
            }
            growth.delete_copy()?;
        }
        Ok(())
    }

    /// Deletes the saved streams. They are renamed first, so that a partly deleted copy is never restored.
    fn delete_copy(&self) -> io::Result<()> {
        let obsolete = self.saved.with_file_name("partial");
        fs::rename(&self.saved, &obsolete).and_then(|()| fs::remove_dir_all(obsolete))
    }

    /// Recreates one stream on this core, where nats-server finds its existing files, and then raises its replica
    /// count.
    async fn adopt(
        &self,
        api: &Api,
        original: &Value,
        core: &str,
        replicas: u8,
    ) -> Result<(), AdoptionError> {
        let mut config = original.clone();
        config["metadata"][ADOPTED_BY] = json!(core);
        match api.ask_stream("STREAM.INFO", &Value::Null).await {
            Ok(info) if info["config"]["metadata"][ADOPTED_BY] != core && original["sealed"] != true => {
                return Err(AdoptionError::Taken);
            }
            Ok(_) => {}
            Err(ApiError::Refused { code: STREAM_NOT_FOUND, .. }) => {
                if original["sealed"] != true && !self.live.join(api.stream()).exists() {
                    return Err(AdoptionError::Discarded);
                }
                let mut pinned = config.clone();
                (pinned["sealed"], pinned["placement"]) =
                    (json!(false), json!({ "tags": [mast_nats::log::placement::tag(core)] }));
                api.ask_stream("STREAM.CREATE", &pinned).await?;
            }
            Err(error) => return Err(error.into()),
        }
        config["num_replicas"] = json!(replicas);
        api.ask_stream("STREAM.UPDATE", &config).await?;
        Ok(())
    }

    /// Lets the cluster adopt and replicate all streams. The core is not ready until then.
    pub async fn run(self, account: Api, core: String, replicas: u8, health: mast_obs::health::Component) {
        let adopt = |config: Value| {
            let (growth, core, health) = (&self, &core, &health);
            let api = account.for_stream(config["name"].as_str().unwrap_or_default().to_owned());
            async move {
                while let Err(error) = growth.adopt(&api, &config, core, replicas).await {
                    health.not_ready(&format!(
                        "waiting to replicate {} to the new cores: {error}",
                        api.stream()
                    ));
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        };
        let respond = async {
            let mut requests = account.client.subscribe(GROWING_SUBJECT).await.ok()?;
            while let Some(reply) = futures_util::StreamExt::next(&mut requests).await?.reply {
                account.client.publish(reply, "{}".into()).await.ok()?;
            }
            None::<()>
        };
        tokio::select! { _ = futures_util::future::join_all(self.configs.clone().into_iter().map(adopt)) => {} Some(()) = respond => {} }
        if let Err(error) = self.delete_copy() {
            mast_base::warn!(%error, "failed to delete the copy from before the cluster grew");
        }
        mast_base::info!(replicas, "this core's data is being replicated to the new cores");
        health.ready();
    }
}
