//! `mast install-nats-server`: downloads the NATS project's release, for a build that does not embed one.

use super::{Failure, print};
use aws_lc_rs::digest;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use mast_cluster::{binary, embedded};
use std::error::Error;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;
use url::Url;

const VERSION: &str = "v2.15.4";
const RELEASES: &str = "https://github.com/nats-io/nats-server/releases/download";
/// Each architecture as Rust and NATS name it.
const ARCHITECTURES: [(&str, &str); 3] = [("x86_64", "amd64"), ("aarch64", "arm64"), ("arm", "arm7")];
/// The SHA-256 of each architecture's archive, as the build of the official NATS Docker image checks it. Without an entry, the
/// download relies on the release's `SHA256SUMS`.
const CHECKSUMS: &[(&str, &str)] = &[];
const TIMEOUT: Duration = Duration::from_secs(600);
const MAX_BYTES: usize = 200 << 20;
const MAX_REDIRECTS: usize = 5;

#[derive(Debug, clap::Args)]
pub struct DownloadArgs {
    /// The directory to install into. Default: this binary's, where mast finds it.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// The releases' address, or that of a mirror.
    #[arg(
        long,
        value_name = "URL",
        default_value = RELEASES
    )]
    from: String,
    /// The archive's SHA-256. Default: the built-in one if there is one, else that of the server's SHA256SUMS.
    #[arg(long, value_name = "HEX")]
    sha256: Option<String>,
}

pub fn run(args: &DownloadArgs) -> Result<(), Failure> {
    let Installed { path, version } = install(args).map_err(|error| Failure::new(error.to_string()))?;
    print(format!("installed nats-server {version} as {}\n", path.display()).as_bytes())
}

struct Installed {
    path: PathBuf,
    /// As the binary reports it. A mirror can serve another version than its file name says.
    version: String,
}

/// Replaces the server in `dir` only if the new one runs and is supported.
fn replace_server(dir: &Path, program: &mut impl Read) -> Result<Installed, String> {
    let unwritable =
        |error: io::Error| format!("{}: {error}; choose another directory with --to", dir.display());
    std::fs::create_dir_all(dir).map_err(unwritable)?;
    let staging = tempfile::tempdir_in(dir).map_err(unwritable)?;
    let staged = embedded::install(staging.path(), |mut file| io::copy(program, &mut file).map(drop))
        .map_err(unwritable)?;
    let version = binary::supported_version(&staged)
        .map_err(|error| format!("the downloaded server: {error}; nothing was installed"))?;
    let path = dir.join("nats-server");
    std::fs::rename(staged, &path).map_err(unwritable)?;
    Ok(Installed { path, version })
}

fn install(args: &DownloadArgs) -> Result<Installed, Box<dyn Error>> {
    let cpu = std::env::consts::ARCH;
    let (_, architecture) = ARCHITECTURES
        .into_iter()
        .find(|(name, _)| *name == cpu)
        .ok_or(format!("there is no download for {cpu}; install nats-server {VERSION} yourself"))?;
    let known_sum = CHECKSUMS.iter().find(|(name, _)| *name == architecture).map(|(_, sum)| *sum);
    let name = format!("nats-server-{VERSION}-linux-{architecture}.tar.gz");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let get = |file: &str| {
        let url = format!("{}/{VERSION}/{file}", args.from.trim_end_matches('/'));
        let download = || runtime.block_on(async { tokio::time::timeout(TIMEOUT, fetch(&url)).await? });
        super::admin::progress::while_waiting(&format!("downloading {file}"), download)
            .map_err(|error| format!("{url}: {error}"))
    };
    let expected = match (&args.sha256, known_sum) {
        (Some(sum), _) => sum.clone(),
        (None, Some(sum)) if args.from.trim_end_matches('/') == RELEASES => sum.to_owned(),
        (None, _) => sum_of(&String::from_utf8_lossy(&get("SHA256SUMS")?), &name)
            .ok_or(format!("SHA256SUMS does not list {name}"))?,
    };
    let archive = get(&name)?;
    let actual: String =
        digest::digest(&digest::SHA256, &archive).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    if !actual.eq_ignore_ascii_case(&expected) {
        return Err(format!("{name} has the SHA-256 {actual}, not {expected}; nothing was installed").into());
    }
    if args.sha256.is_none() && known_sum != Some(&actual) {
        let warning = match known_sum {
            Some(_) => format!("the mirror's {name} differs from the NATS project's release"),
            None => format!(
                "{name} was checked only against the SHA256SUMS from the same server; pass --sha256 to check it independently"
            ),
        };
        print(format!("warning: {warning}\n").as_bytes()).ok();
    }
    let own = std::env::current_exe()?;
    let dir = args.to.as_deref().or(own.parent()).unwrap_or(Path::new("."));
    for entry in tar::Archive::new(flate2::read::GzDecoder::new(&*archive)).entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() && entry.path()?.ends_with("nats-server") {
            return Ok(replace_server(dir, &mut entry)?);
        }
    }
    Err(format!("{name} does not contain nats-server").into())
}

fn sum_of(list: &str, name: &str) -> Option<String> {
    let mut entries = list.lines().filter_map(|line| line.split_once(' '));
    entries.find(|(_, file)| file.trim_start_matches([' ', '*']) == name).map(|(sum, _)| sum.to_owned())
}

async fn fetch(url: &str) -> Result<Bytes, Box<dyn Error>> {
    let client = mast_net::auth::http::client::HttpClient::new(url, None, TIMEOUT, MAX_BYTES)?;
    let mut next = url.to_owned();
    for _ in 0..=MAX_REDIRECTS {
        let response = client.download(&next).await?;
        let (status, location) = (response.status(), response.headers().get(hyper::header::LOCATION));
        match location.filter(|_| status.is_redirection()) {
            Some(location) => next = Url::parse(&next)?.join(location.to_str()?)?.into(),
            None if status.is_success() => {
                let body = Limited::new(response.into_body(), MAX_BYTES).collect().await;
                return Ok(body.map_err(|error| error.to_string())?.to_bytes());
            }
            None => return Err(format!("status {status}").into()),
        }
        if url.starts_with("https:") && !next.starts_with("https:") {
            return Err("it redirects to an address without TLS".into());
        }
    }
    Err("too many redirects".into())
}
