//! `mast backup` and `mast restore`.

use super::admin::{Access, OnlineArgs, download};
use super::backup_s3;
use super::partial::Partial;
use super::{ConfigArgs, Failure, print};
use crate::engine::{offline, restore::Backup};
use crate::identity;
use crate::ownership::KeepOwner;
use clap::Args;
use mast_admin::jobs::backup_bucket::{BackupBucket, Tee};
use mast_admin::jobs::restore::checked::Original;
use mast_base::clock::Clock;
use mast_config::{Config, EXIT_CONFIG, Role};
use mast_core::ids::TenantId;
use mast_obs::log;
use mast_runtime::backup::file::{FileError, Reader, Totals};
use mast_runtime::backup::pace::Pace;
use std::fs::{DirBuilder, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Shorter runs print no progress.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The file to create, - for standard output, s3://BUCKET/PREFIX, or s3://BUCKET/NAME.backup.
    file: PathBuf,
    /// Back up only this tenant.
    #[arg(short, long)]
    tenant: Option<String>,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
    /// Read the data directory of a stopped single node, instead of asking a running broker.
    #[arg(id = "backup_data_dir", long = "data-dir", value_name = "DIR", conflicts_with = "address")]
    data_dir: Option<String>,
    #[command(flatten)]
    access: Access,
}

/// Flags of the broker that have no effect on a restore.
const BROKER_FLAGS: [&str; 7] =
    ["port", "shards", "log_level", "record", "record_bytes", "record_payloads", "record_ring"];

#[derive(Debug, Args)]
#[command(mut_args = |arg| match BROKER_FLAGS.contains(&arg.get_id().as_str()) {
    true => arg.hide(true),
    false => arg,
})]
pub struct RestoreArgs {
    /// The backup: a file, s3://BUCKET/NAME.backup, or s3://BUCKET/PREFIX for the newest one there.
    file: PathBuf,
    /// Replace existing data: all of it, or that of the backup's tenant.
    #[arg(long)]
    force: bool,
    /// The original broker is gone for good, so let the connectors run. Otherwise those of a copy wait for `mast connector start`.
    #[arg(long, conflicts_with_all = ["check", "online"])]
    start_connectors: bool,
    /// Only check the file and show its contents.
    #[arg(long, conflicts_with = "force")]
    check: bool,
    #[command(flatten)]
    online: OnlineArgs,
    /// The broker's configuration. With that of a cluster's node, the target is that cluster.
    #[command(flatten)]
    config: ConfigArgs,
}

fn progress(verb: &'static str) -> impl FnMut(&Totals) {
    let clock = Clock::new();
    let mut due = clock.mono().after(PROGRESS_INTERVAL);
    move |totals| {
        if clock.mono() >= due {
            due = clock.mono().after(PROGRESS_INTERVAL);
            eprintln!("mast: {verb}: {totals}");
        }
    }
}

fn load(config: ConfigArgs) -> Result<Config, Failure> {
    config.sources().load().map_err(|error| Failure { message: error.to_string(), code: EXIT_CONFIG })
}

/// Copies a backup and checks it on the way.
fn copy(input: impl Read, out: impl Write) -> Result<Totals, FileError> {
    let mut reader = Reader::new(BufReader::with_capacity(1 << 16, Tee(input, out)))?;
    let mut progress = progress("backing up");
    while reader.next(TenantId(0))?.is_some() {
        progress(reader.totals());
    }
    Ok(reader.totals().clone())
}

fn write_backup(args: &BackupArgs, out: impl Write) -> Result<Totals, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::new(format!("backup failed: {error}"));
    let Some(data_dir) = args.data_dir.clone() else {
        let request = mast_api::backup::BackupRequest { tenant: args.tenant.clone() };
        let body = download(&args.access, "/api/v1/backup", &serde_json::json!(request))?;
        return copy(body, out).map_err(|error| failed(&error));
    };
    let config =
        load(ConfigArgs { data_dir: Some(data_dir), ..ConfigArgs::of_file(args.access.config.clone()) })?;
    let _owner = KeepOwner::of(&config.data_dir);
    let (input, pipe) = io::pipe().map_err(|error| failed(&error))?;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| offline::back_up(&config, args.tenant.clone(), BufWriter::new(pipe)));
        let copied = copy(input, out);
        match writer.join() {
            Ok(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(failed(&error)),
            _ => copied.map_err(|error| failed(&error)),
        }
    })
}

pub fn backup(args: &BackupArgs) -> Result<(), Failure> {
    // Warnings show the data that a stopped node's store has lost, and repeated S3 requests.
    let _log = log::start(log::Level::WARN, log::Format::Text);
    let failed = |error: io::Error| Failure::new(format!("{}: {error}", args.file.display()));
    if args.file == Path::new("-") {
        if args.access.json {
            return Err(Failure::usage(
                "--json needs a file name, because - writes the backup to standard output",
            ));
        }
        let totals = write_backup(args, io::stdout().lock())?;
        io::stdout().flush().map_err(failed)?;
        eprintln!("mast: backup complete: {totals}");
        return Ok(());
    }
    if let Some(location) = backup_s3::location(&args.file)? {
        let target = backup_s3::Target::open(&location, args.tenant.is_some(), args.force)?;
        let (url, totals) = target.store(|file| write_backup(args, file).map(drop))?;
        let mut json = serde_json::json!(totals);
        json["file"] = url.as_str().into();
        let text =
            if args.access.json { json.to_string() } else { format!("backup complete in {url}: {totals}") };
        return print(format!("{text}\n").as_bytes());
    }
    if args.file.exists() && (!args.force || !args.file.is_file()) {
        let hint =
            if args.file.is_file() { "exists; pass --force to replace it" } else { "is not a regular file" };
        return Err(Failure::new(format!("{} {hint}", args.file.display())));
    }
    let directory =
        args.file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let partial = Partial::create(directory).map_err(failed)?;
    let totals = write_backup(args, partial.file())?;
    partial.persist(directory, &args.file, args.force).map_err(failed)?;
    let text = if args.access.json {
        serde_json::json!(totals).to_string()
    } else {
        format!("backup complete: {totals}")
    };
    print(format!("{text}\n").as_bytes())
}

/// Opens or downloads a backup, and returns it with its name. With `lists`, it prints all backups under an S3 prefix.
fn open(path: &Path, lists: bool) -> Result<(File, String), Failure> {
    let opened = match backup_s3::location(path)? {
        Some(location) => backup_s3::download(&location, lists),
        None => path.metadata().and_then(|metadata| match metadata.is_file() {
            true => Ok((File::open(path)?, path.display().to_string())),
            false => Err(io::Error::other("it is not a regular file, and a restore reads it twice")),
        }),
    };
    opened.map_err(|error| Failure::new(format!("{}: {error}; nothing was written", path.display())))
}

/// If the newest backup under an S3 prefix is of a store that started after older backups were taken, says so and names those. That
/// store may be the empty replacement of a lost one.
fn replaced_store(path: &Path, newest: &Backup) -> Result<Option<String>, Failure> {
    const MAX_NAMED: usize = 10;
    let prefix = backup_s3::location(path)?.filter(|location| location.name().is_none());
    let Some((prefix, created)) = prefix.zip(newest.store_created) else { return Ok(None) };
    let files = BackupBucket::open(&prefix).and_then(|bucket| bucket.list());
    let files = files.map_err(|error| Failure::new(format!("{prefix}: {error}; nothing was written")))?;
    let older = files.iter().filter(|file| file.created < created).take(MAX_NAMED);
    let older =
        String::from_iter(older.map(|file| format!("\n{}  {} bytes", file.path.display(), file.bytes)));
    Ok((!older.is_empty()).then(|| {
        format!(
            "the newest backup is of a store that first started at {}, and has {} sessions. Pass its URL to restore it, or that \
             of a backup of an earlier store:{older}",
            mast_base::timestamp::rfc3339(created),
            newest.totals.sessions
        )
    }))
}

pub fn restore(args: RestoreArgs, before: ConfigArgs) -> Result<(), Failure> {
    let flags = args.config.merged_with(before);
    let config_file = flags.config.clone();
    let config = (!args.check && !args.online.is_given()).then(|| load(flags)).transpose()?;
    // Warnings show what a connection to S3 or the cluster is waiting for.
    let _log = log::start(log::Level::WARN, log::Format::Text);
    let (file, name) = open(&args.file, args.check)?;
    let mut report = progress("checking");
    // The command often runs on the broker's machine.
    let mut pace = args.online.is_given().then(Pace::default);
    let backup = Backup::check(file, &mut |totals| {
        report(totals);
        if let Some(pace) = &mut pace {
            pace.step();
        }
    });
    let backup = backup.map_err(|error| Failure::new(format!("{name}: {error}; nothing was written")))?;
    match replaced_store(&args.file, &backup)? {
        Some(doubt) if args.check => eprintln!("mast: warning: {doubt}"),
        Some(doubt) => return Err(Failure::new(format!("nothing was written: {doubt}"))),
        None => {}
    }
    if args.online.is_given() {
        return args.online.restore(&backup, config_file, args.force);
    }
    let Some(mut config) = config else {
        let manifest = &backup.manifest;
        let scope =
            manifest.tenant.as_ref().map_or("all tenants".to_owned(), |name| format!("tenant {name}"));
        let time = time::OffsetDateTime::from_unix_timestamp((manifest.created_ms / 1000) as i64);
        let time = time.map(|time| format!("{} {:02}:{:02} UTC", time.date(), time.hour(), time.minute()));
        let (time, version) = (time.unwrap_or_default(), manifest.version.escape_debug());
        return print(
            format!("valid backup of {scope}, taken {time} by mast {version}\n{}\n", backup.totals)
                .as_bytes(),
        );
    };
    config.node_name = identity::check_restore(&config)
        .map_err(|refusal| Failure { message: refusal.to_string(), code: EXIT_CONFIG })?;
    let _owner = KeepOwner::of(&config.data_dir);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&config.data_dir);
    created.map_err(|error| Failure::new(format!("{}: {error}", config.data_dir.display())))?;
    let original = if args.start_connectors { Original::Gone } else { Original::MayRun };
    backup
        .restore(&config, args.force, original, &mut progress("restoring"))
        .map_err(|error| Failure::new(error.to_string()))?;
    if config.cluster.role.is_core() {
        identity::record(&config, None);
    }
    let target = match config.cluster.role {
        Role::AllInOne => config.data_dir.display().to_string(),
        _ => format!("the cluster {}", config.cluster.name),
    };
    print(format!("restored into {target}: {}\n", backup.totals).as_bytes())
}
