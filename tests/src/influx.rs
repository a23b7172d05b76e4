//! An InfluxDB 1 server with the database `iot`.

use crate::broker::{DEADLINE, fresh_ip, target_dir};
use serde_json::Value;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A server, killed on drop.
pub struct Influx {
    _dir: TempDir,
    base: String,
    child: Child,
}

impl Influx {
    /// Creates and starts a server.
    pub fn start() -> Influx {
        let (dir, ip) = (tempfile::tempdir().expect("a directory"), fresh_ip());
        let config = format!(
            "reporting-disabled = true\nbind-address = '{ip}:18088'\n[meta]\ndir = 'meta'\n[data]\ndir = 'data'\nwal-dir = 'wal'\n\
             [monitor]\nstore-enabled = false\n[http]\nbind-address = '{ip}:18086'\n"
        );
        std::fs::write(dir.path().join("influxdb.conf"), config).expect("a file");
        let mut command = Command::new(target_dir().join("real-clients/influxdb/usr/bin/influxd"));
        command
            .args(["-config", "influxdb.conf"])
            .current_dir(dir.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let child = command.spawn().expect("tests/setup.sh --all installs InfluxDB");
        let (server, end) =
            (Influx { _dir: dir, base: format!("http://{ip}:18086"), child }, Instant::now() + DEADLINE);
        while server.try_query("CREATE DATABASE iot").is_none() {
            assert!(Instant::now() < end, "InfluxDB does not start");
            std::thread::sleep(Duration::from_millis(50));
        }
        server
    }

    /// The URL that takes line protocol.
    pub fn write_url(&self) -> String {
        format!("{}/write?db=iot", self.base)
    }

    fn try_query(&self, query: &str) -> Option<Value> {
        let (url, form) = (format!("{}/query?db=iot&epoch=ms", self.base), format!("q={query}"));
        let output = Command::new("curl")
            .args(["-sf", "--noproxy", "*", &url, "--data-urlencode", &form])
            .output()
            .expect("curl");
        serde_json::from_slice(&output.stdout).ok()
    }

    /// The rows of a query's first series. Times are in milliseconds.
    pub fn query(&self, query: &str) -> Value {
        self.try_query(query).expect("a response")["results"][0]["series"][0]["values"].clone()
    }
}

impl Drop for Influx {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}
