//! Starts the current build on the data of a release. See `tests/fixtures/README.md`.

use crate::support::sh;
use mast_tests::{Broker, nats};

pub const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");
pub const TENANTS: [&str; 2] = ["acme", "globex"];
pub const TLS_PORT: u16 = 8883;
pub const SERVICE_PORT: u16 = 1884;
pub const DAY_SECS: u64 = 24 * 3600;

/// The longest time that creating a fixture takes.
const CREATION_SECS: u64 = 600;

/// A release's fixtures hold everything that the earlier ones do.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Release {
    V0_1_0,
    /// Added connectors, console accounts, backups and cluster format level 3.
    V0_1_1,
    /// Added streams, declared groups, presence, dead letters, origins, tenant identity and level 4.
    V0_1_2,
    /// Added erasures, rotations, revocations, suspensions, side queues, HTTP authorization, Sparkplug and level 5.
    V0_1_3,
    /// Added delayed wills, local connectors, rewinds, drop counts, foreign password hashes, bursts and level 6.
    V0_1_4,
    /// Added plans, services, shared connectors, enrollments, receipts, delayed publishes, locks, tokens and level 7.
    V0_1_5,
}

impl Release {
    fn commit(self) -> &'static str {
        match self {
            Release::V0_1_0 => "e80f533",
            Release::V0_1_1 => "97677fd",
            Release::V0_1_2 => "f6ab1fa",
            Release::V0_1_3 => "59235fa",
            Release::V0_1_4 => "9896c92e",
            Release::V0_1_5 => "8ea776bc",
        }
    }
}

#[derive(Clone, Copy)]
pub enum Kind {
    Single,
    Cluster,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Single => "single",
            Kind::Cluster => "cluster",
        }
    }
}

/// The path of a fixture's archive.
pub fn path(release: Release, kind: Kind, extension: &str) -> String {
    format!("{FIXTURES}/{}/{}.{extension}", release.commit(), kind.name())
}

pub fn cluster_section() -> String {
    format!(
        "[cluster]\nrole = 'core,edge'\nbind = '{{ip}}'\nclient_bind = '{{ip}}'\nserver = {:?}",
        nats::binary()
    )
}

/// A broker with an unpacked fixture in its directory.
pub struct Fixture {
    pub broker: Broker,
    pub release: Release,
    /// The kind of the store in the data directory.
    pub store: Kind,
    /// When the release first started, in epoch seconds.
    pub created: u64,
}

impl Fixture {
    /// Unpacks a fixture without starting the broker.
    ///
    /// Connectors' sessions and presence messages expire after 30 days, so this also sets the broker's clock.
    pub fn unpack(release: Release, kind: Kind) -> Fixture {
        Fixture::unpack_archive(release, kind, "tar.gz")
    }

    pub fn unpack_archive(release: Release, kind: Kind, extension: &str) -> Fixture {
        let mut broker = Broker::prepared();
        sh(&broker, &format!("tar -xf '{}'", path(release, kind, extension)));
        let created: u64 = sh(&broker, "stat -c %Y data/bootstrap-token").trim().parse().expect("a time");
        let library = broker.dir().join("clock.so").display().to_string();
        broker.env("LD_PRELOAD", &library);
        let fixture = Fixture { broker, release, store: kind, created };
        fixture.set_age(DAY_SECS);
        fixture
    }

    /// Sets the clock of the broker's next start to this many seconds after the fixture's creation.
    pub fn set_age(&self, secs: u64) {
        let offset = format!("$(({} - $(date +%s)))", self.created + secs);
        sh(
            &self.broker,
            &format!("cc -std=c23 -shared -fPIC -DCLOCK_OFFSET={offset} -o clock.so '{FIXTURES}/clock.c'"),
        );
    }

    pub fn use_real_clock(&mut self) {
        self.broker.env("LD_PRELOAD", "");
    }

    /// Starts a broker on the fixture's data directory.
    pub fn open(release: Release, kind: Kind) -> Fixture {
        Fixture::unpack(release, kind).launch()
    }

    pub fn launch(mut self) -> Fixture {
        match self.store {
            Kind::Single => self.configure(""),
            // The token names 127.0.0.1 as the core node, but each test has an address of its own.
            Kind::Cluster if self.release >= Release::V0_1_5 => self.configure(&format!(
                "{}\nsecret_file = '{{dir}}/cluster-token'\ncores = ['{{ip}}']",
                cluster_section()
            )),
            Kind::Cluster => self.configure(&cluster_section()),
        }
        self.broker.launch();
        self
    }

    /// Starts a single node from the fixture's backup.
    pub fn restore(release: Release, kind: Kind) -> Fixture {
        let mut fixture = Fixture::unpack(release, kind);
        // The restored tokens are those of the source.
        let script = format!(
            "mv data source
            LD_PRELOAD=./clock.so mast restore {}.backup --start-connectors --data-dir data
            cp source/bootstrap-token data",
            kind.name()
        );
        sh(&fixture.broker, &script);
        fixture.store = Kind::Single;
        fixture.configure("");
        fixture.broker.launch();
        fixture
    }

    /// Writes the configuration, which ends with the sections in `more`.
    pub fn configure(&self, more: &str) {
        let mut config = include_str!("../../fixtures/settings.toml").to_owned();
        config.push_str("[node]\nname = 'fixture'\nshards = 8\n[listener.main]\nbind = ['{ip}']\n");
        if self.broker.dir().join("pki").exists() {
            config
                .push_str(&format!("[listener.tls]\nbind = ['{{ip}}']\nport = {TLS_PORT}\nsecure = true\n"));
            config.push_str("[tls]\ncert = '{dir}/pki/localhost.pem'\nkey = '{dir}/pki/localhost.key'\n");
        }
        if self.release >= Release::V0_1_5 {
            config.push_str(&format!(
                "[listener.services]\nbind = ['{{ip}}']\nport = {SERVICE_PORT}\nservices = true\n"
            ));
        }
        config.push_str(more);
        self.broker.configure(&config);
    }

    /// Reads a file of the archive.
    pub fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.broker.dir().join(file)).expect(file)
    }

    /// Asserts that a time in epoch milliseconds is from the fixture's creation.
    #[track_caller]
    pub fn assert_original_time(&self, millis: u64) {
        let creation = self.created..self.created + CREATION_SECS;
        assert!(creation.contains(&(millis / 1000)), "{millis} ms is outside {creation:?} s");
    }
}
