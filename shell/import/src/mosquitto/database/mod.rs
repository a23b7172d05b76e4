//! Mosquitto's stored sessions and messages, from mosquitto.db or from the SQLite plugin's database.

mod binary;
#[cfg(feature = "sqlite")]
mod sqlite;

use super::Progress;
use super::conf::Conf;
use super::line::Line;
use super::plan::Plan;
use crate::report::{Outcome, Place};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

#[derive(Default)]
pub(super) struct Database {
    pub place: Option<Place>,
    pub messages: BTreeMap<u64, Message>,
    pub retained: Vec<u64>,
    pub clients: BTreeMap<String, Client>,
    /// Delayed wills, which only the SQLite plugin stores.
    pub wills: u64,
}

pub(super) struct Message {
    pub topic: String,
    pub payload: Bytes,
    /// In the wire format, without their length.
    pub properties: Bytes,
    pub qos: u8,
    pub retain: bool,
    /// Seconds since the epoch; 0 is never.
    pub expires: i64,
    /// The publisher's client ID.
    pub client_id: String,
    /// The publisher's user name.
    pub user: Option<String>,
    /// The port of the publisher's listener; 0 for a unix socket or a bridge.
    pub port: u16,
}

#[derive(Default)]
pub(super) struct Client {
    pub user: Option<String>,
    /// Seconds since the epoch; 0 if the client was connected or never expires.
    pub expires: i64,
    pub expiry_interval: u32,
    /// Filters with their options byte and Subscription Identifier.
    pub subscriptions: Vec<(String, u8, u32)>,
    pub queue: Vec<Queued>,
}

pub(super) struct Queued {
    pub message: u64,
    pub outbound: bool,
    pub packet_id: u16,
    pub qos: u8,
    state: u8,
}

impl Queued {
    /// Whether this outbound QoS 2 message has been sent and awaits PUBREC.
    pub fn is_sent(&self) -> bool {
        self.qos == 2 && matches!(self.state, 4 | 5)
    }

    /// Whether the client has sent PUBREC for this outbound QoS 2 message.
    pub fn is_received(&self) -> bool {
        self.qos == 2 && matches!(self.state, 6 | 9)
    }
}

/// A database file that the configuration names.
pub(super) struct File {
    path: PathBuf,
    sqlite: bool,
}

/// Takes the persistence options and the SQLite plugin from the configuration.
pub(super) fn locate(plan: &mut Plan<'_>, conf: &mut Conf) -> Option<File> {
    let enabled = conf.global.flag(plan, &["persistence", "retained_persistence"]);
    let location = conf.global.take(plan, &["persistence_location"]);
    let name = conf.global.take(plan, &["persistence_file"]);
    for line in location.iter().chain(&name) {
        plan.note(line, Outcome::Changed, "mast keeps its data in node.data_dir");
    }
    if let Some((line, on)) = &enabled {
        let (outcome, note) = if *on {
            (Outcome::CarriedOver, "")
        } else {
            (Outcome::Changed, "mast always stores sessions and retained messages")
        };
        plan.note(line, outcome, note);
    }
    // Mosquitto puts the location in front of any file name, even an absolute one.
    let path_of = |name: &str| {
        PathBuf::from(
            location
                .as_ref()
                .map_or(name.into(), |dir| format!("{}/{name}", dir.value.trim_end_matches('/'))),
        )
    };
    let mut file = enabled.filter(|(_, on)| *on).map(|_| File {
        path: path_of(name.as_ref().map_or("mosquitto.db", |line| &line.value)),
        sqlite: false,
    });
    for mut plugin in conf.plugins.extract_if(.., |plugin| plugin.is("persist_sqlite")).collect::<Vec<_>>() {
        let name = plugin.options.take(plan, &["plugin_opt_db_file"]);
        name.iter().chain([&plugin.line]).for_each(|line| plan.note(line, Outcome::CarriedOver, ""));
        plugin.options.lines().iter().for_each(|line| plan.note(line, Outcome::NotNeeded, ""));
        file = Some(File {
            path: name.map_or_else(|| path_of("mosquitto.sqlite3"), |line| line.value.into()),
            sqlite: true,
        });
    }
    if let Some(line) = conf.global.take(plan, &["pid_file"]) {
        match file.is_some() && is_running(plan, &line) {
            true => plan.note(
                &line,
                Outcome::Decision,
                "Mosquitto is running, so its database is out of date; stop it and import again",
            ),
            false => plan.note(&line, Outcome::NotNeeded, "a task for the service manager"),
        }
    }
    file
}

fn is_running(plan: &Plan<'_>, pid_file: &Line) -> bool {
    let pid = plan.source.text(pid_file.value.as_ref()).ok().and_then(|text| text.trim().parse::<u32>().ok());
    pid.and_then(|pid| plan.source.text(format!("/proc/{pid}/comm").as_ref()).ok())
        .is_some_and(|name| name.trim() == "mosquitto")
}

impl File {
    pub fn read(&self, plan: &mut Plan<'_>, progress: &mut dyn FnMut(Progress)) -> Database {
        let place = Place::file(&self.path);
        let database = match plan.source.read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
                let (outcome, note) = match dir.is_none_or(|dir| plan.source.list(dir).is_ok()) {
                    true => (Outcome::Changed, "this file does not exist, so mast starts empty"),
                    false => (
                        Outcome::Decision,
                        "its directory does not exist, so no sessions or messages are imported",
                    ),
                };
                plan.report.add(outcome, &place, "stored data", note);
                return Database::default();
            }
            Err(error) => Err(error.to_string()),
            #[cfg(not(feature = "sqlite"))]
            Ok(_) if self.sqlite => {
                Err("this build of mast cannot read SQLite: rebuild it with the `sqlite` feature".to_owned())
            }
            #[cfg(feature = "sqlite")]
            Ok(bytes) if self.sqlite => {
                let log = plan.source.read(format!("{}-wal", self.path.display()).as_ref());
                let log = log.or_else(|error| {
                    if error.kind() == io::ErrorKind::NotFound { Ok(Vec::new()) } else { Err(error) }
                });
                log.map_err(Into::into)
                    .and_then(|log| sqlite::read(&bytes, &log, progress))
                    .map_err(|error| error.to_string())
            }
            Ok(bytes) => binary::read(&bytes.into(), progress),
        };
        match database {
            Ok(database) => Database { place: Some(place), ..database },
            Err(problem) => {
                plan.report.add(Outcome::Error, &place, "stored data", problem);
                Database::default()
            }
        }
    }
}
