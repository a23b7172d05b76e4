//! Tests the process life cycle around an engine: start, reload and drain. Signals reach the whole process, so no
//! other test of this binary may run a broker in its own process.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
};

use mast_app::serve::{Context, Engine, run};
use mast_config::{Config, Place, Sources};
use rustix::process::{Signal, getpid, kill_process};

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Started { listeners: usize },
    Reloaded { durability: String },
    Drained,
}

struct Recorder(mpsc::Sender<Event>);

impl Engine for Recorder {
    fn reload(&mut self, config: &Arc<Config>) -> Vec<String> {
        let durability = config.store.durability.as_str().to_owned();
        self.0.send(Event::Reloaded { durability }).expect("the receiver is alive");
        vec![]
    }

    async fn drain(&mut self) {
        self.0.send(Event::Drained).expect("the receiver is alive");
    }

    async fn failed(&mut self) -> String {
        std::future::pending().await
    }
}

#[test]
fn sighup_reloads_sigterm_drains_and_an_invalid_reload_changes_nothing() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let file = dir.path().join("mast.toml");
    // Replace the file atomically, so that a reload never reads half of it.
    let write = |text: &str| {
        let new = dir.path().join("new");
        std::fs::write(&new, text).expect("write");
        std::fs::rename(&new, &file).expect("rename");
    };
    write("[node]\nlog_level = \"error\"\n");
    let variables = BTreeMap::from([
        ("STATE_DIRECTORY".to_owned(), dir.path().join("data").display().to_string()),
        ("MAST__ADMIN__BIND".to_owned(), String::new()),
    ]);
    let place = Place { variables, is_root: false };
    let sources = Sources { file: Some(file.clone()), place, port: Some(0), ..Sources::default() };
    let (sender, events) = mpsc::channel();
    let broker = std::thread::spawn(move || {
        let config = sources.load().expect("a good configuration");
        run(&sources, config, |context: Context| {
            let listeners = context.listeners.len();
            sender.send(Event::Started { listeners }).expect("the receiver is alive");
            Ok(Recorder(sender))
        })
    });
    let next = || events.recv().expect("the broker is running");
    assert_eq!(next(), Event::Started { listeners: 1 });
    assert!(dir.path().join("data").is_dir());
    write("[store]\ndurability = \"stored\"\n");
    kill_process(getpid(), Signal::HUP).expect("a signal");
    assert_eq!(next(), Event::Reloaded { durability: "stored".into() });
    // The invalid file causes no event, and the valid one after it shows that the broker is still running. The first
    // signal may see either file, so the only possible event is a reload with "memory".
    write("[store]\ndurability = 7\n");
    kill_process(getpid(), Signal::HUP).expect("a signal");
    write("[store]\ndurability = \"memory\"\n");
    kill_process(getpid(), Signal::HUP).expect("a signal");
    assert_eq!(next(), Event::Reloaded { durability: "memory".into() });
    kill_process(getpid(), Signal::TERM).expect("a signal");
    loop {
        match next() {
            // Signals may or may not coalesce, so the last file may be read twice.
            Event::Reloaded { durability } => assert_eq!(durability, "memory"),
            Event::Drained => break,
            other @ Event::Started { .. } => panic!("{other:?}"),
        }
    }
    assert!(broker.join().expect("no panic").is_ok());
}
