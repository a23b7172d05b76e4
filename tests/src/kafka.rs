//! Apache Kafka in KRaft mode, controlled through `tests/counterparts/kafka/KafkaCluster.java`.

use crate::broker::fresh_ip;
use crate::certs::Authority;
use crate::line_process::{LineProcess, java};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use tempfile::TempDir;

/// The topic of tests that need only one.
pub const TOPIC: &str = "mqtt";
/// The only user of the SASL mechanism PLAIN.
pub const PLAIN_USER: &str = "plain";
/// The password of every user. It has the characters that delimit SCRAM's fields.
pub const PASSWORD: &str = "p,a=ss 🔑";

const CONTROLLER_PORT: u16 = 19_000;
/// The long timeouts keep a broker in the cluster while it is frozen or short of CPU time.
const COMMON_SETTINGS: &str = "
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,TLS:SSL,MUTUAL:SSL,SASL:SASL_SSL
auto.create.topics.enable=false
auto.leader.rebalance.enable=false
broker.heartbeat.interval.ms=500
broker.session.timeout.ms=600000
initial.broker.registration.timeout.ms=600000
replica.lag.time.max.ms=600000
controller.quorum.request.timeout.ms=60000
log.cleaner.dedupe.buffer.size=4194304
num.network.threads=1
num.io.threads=2
";
/// A restarted broker cannot register until the session of the killed one has expired.
const CRASH_SETTINGS: &str = "broker.session.timeout.ms=3000";
const SECURITY_SETTINGS: &str = "
ssl.keystore.type=PEM
ssl.keystore.location=server.pem
ssl.truststore.type=PEM
ssl.truststore.location=ca.pem
listener.name.mutual.ssl.client.auth=required
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
listener.name.sasl.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
    unsecuredLoginStringClaim_sub=\"broker\";
listener.name.sasl.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.sasl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
";

/// A broker's listener for clients.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Listener {
    /// Anonymous, without TLS.
    Plaintext,
    /// Anonymous, with TLS.
    Tls,
    /// Requires a client certificate.
    MutualTls,
    /// Requires TLS and a login with PLAIN, SCRAM or an unsigned JWT.
    Sasl,
}

impl Listener {
    fn name(self) -> &'static str {
        match self {
            Listener::Plaintext => "PLAINTEXT",
            Listener::Tls => "TLS",
            Listener::MutualTls => "MUTUAL",
            Listener::Sasl => "SASL",
        }
    }

    fn port(self, broker: u16) -> u16 {
        CONTROLLER_PORT + 10 * broker + self as u16
    }
}

/// A record as Kafka's own consumer reads it.
#[derive(Debug)]
pub struct Record {
    /// The partition's number.
    pub partition: u32,
    /// Milliseconds since the Unix epoch.
    pub timestamp: u64,
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// The value is null.
    pub is_tombstone: bool,
    /// The headers by name.
    pub headers: BTreeMap<String, String>,
}

/// A cluster, killed on drop. It starts with broker 1, which is also the controller.
pub struct Kafka {
    process: LineProcess,
    dir: TempDir,
    ip: Ipv4Addr,
    listeners: &'static [Listener],
    settings: String,
}

fn start_process(dir: &Path, ip: Ipv4Addr, java_options: &[String]) -> LineProcess {
    LineProcess::start(
        java("kafka")
            .args(java_options)
            .args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "KafkaCluster"])
            .arg(format!("{ip}:{}", Listener::Plaintext.port(1)))
            .current_dir(dir),
    )
}

impl Kafka {
    /// Starts a cluster that has only [`Listener::Plaintext`].
    pub fn start() -> Kafka {
        let kafka = Kafka::prepared(&[Listener::Plaintext], String::new());
        kafka.start_broker(1);
        kafka
    }

    /// Like [`Kafka::start`], for [`Kafka::kill`].
    pub fn killable() -> Kafka {
        let kafka = Kafka::prepared(&[Listener::Plaintext], CRASH_SETTINGS.to_owned());
        kafka.start_broker(1);
        kafka
    }

    /// Starts a cluster with all listeners and further broker `settings`. Authenticated users need an ACL.
    pub fn secured(authority: &Authority, settings: &str) -> Kafka {
        let settings = format!(
            "{SECURITY_SETTINGS}{settings}\nlistener.name.sasl.plain.sasl.jaas.config=\
             org.apache.kafka.common.security.plain.PlainLoginModule required user_{PLAIN_USER}=\"{PASSWORD}\";"
        );
        let listeners = &[Listener::Plaintext, Listener::Tls, Listener::MutualTls, Listener::Sasl];
        let kafka = Kafka::prepared(listeners, settings);
        let pair = authority.server(kafka.ip.into());
        std::fs::write(kafka.dir.path().join("server.pem"), pair.key + &pair.cert).expect("a file");
        std::fs::write(kafka.dir.path().join("ca.pem"), &authority.pem).expect("a file");
        kafka.start_broker(1);
        kafka
    }

    fn prepared(listeners: &'static [Listener], settings: String) -> Kafka {
        let dir = tempfile::tempdir().expect("a directory");
        let ip = fresh_ip();
        let process = start_process(dir.path(), ip, &[]);
        Kafka { process, dir, ip, listeners, settings }
    }

    /// Kills all brokers with SIGKILL.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Starts broker 1 on the data that [`Kafka::kill`] has left.
    pub fn launch(&mut self) {
        let meta = std::fs::read_to_string(self.dir.path().join("data-1/meta.properties")).expect("a file");
        let id = meta.lines().find(|line| line.starts_with("cluster.id=")).expect("the cluster's ID");
        self.process = start_process(self.dir.path(), self.ip, &[format!("-D{id}")]);
        self.start_broker(1);
    }

    fn request(&self, request: &Value) -> Value {
        self.process.send(&request.to_string());
        serde_json::from_str(&self.process.receive(&format!("the response to {request}"))).expect("JSON")
    }

    /// Adds a broker, or restarts a stopped one.
    pub fn start_broker(&self, id: u16) {
        let Kafka { ip, settings, .. } = self;
        let address = |listener: &Listener| format!("{}://{ip}:{}", listener.name(), listener.port(id));
        let mut listeners = Vec::from_iter(self.listeners.iter().map(address));
        let mut roles = "broker";
        if id == 1 {
            listeners.push(format!("CONTROLLER://{ip}:{CONTROLLER_PORT}"));
            roles = "broker,controller";
        }
        let text = format!(
            "node.id={id}\nprocess.roles={roles}\nlog.dirs=data-{id}\nlisteners={}\n\
             controller.quorum.voters=1@{ip}:{CONTROLLER_PORT}{COMMON_SETTINGS}{settings}\n",
            listeners.join(",")
        );
        let file = self.dir.path().join(format!("{id}.properties"));
        std::fs::write(&file, text).expect("a file");
        self.request(&json!({ "command": "start", "id": id, "file": file }));
    }

    /// Shuts a broker down. Other replicas, if there are any, take over its partitions.
    pub fn stop_broker(&self, id: u16) {
        self.request(&json!({ "command": "stop", "id": id }));
    }

    /// Suspends or resumes all brokers.
    pub fn set_frozen(&self, frozen: bool) {
        self.process.signal(if frozen { Signal::STOP } else { Signal::CONT });
    }

    /// Returns a connector's URL for a listener of broker 1.
    pub fn url(&self, listener: Listener) -> String {
        let scheme = if listener == Listener::Plaintext { "kafka" } else { "kafkas" };
        format!("{scheme}://{}:{}", self.ip, listener.port(1))
    }

    /// Returns a connector's URL for the plaintext listener of any broker.
    pub fn url_of(&self, broker: u16) -> String {
        format!("kafka://{}:{}", self.ip, Listener::Plaintext.port(broker))
    }

    /// Creates a topic on broker 1.
    pub fn create_topic(&self, topic: &str, partitions: usize) {
        self.create_topic_with(topic, &vec![&[1][..]; partitions], &json!({}));
    }

    /// Creates a topic. `replicas` lists each partition's brokers, starting with its leader.
    ///
    /// Kafka applies changes in order, so earlier users, ACLs and quotas are active when this returns.
    pub fn create_topic_with(&self, topic: &str, replicas: &[&[u16]], settings: &Value) {
        self.request(
            &json!({ "command": "create_topic", "topic": topic, "replicas": replicas, "settings": settings }),
        );
    }

    /// Deletes a topic.
    pub fn delete_topic(&self, topic: &str) {
        self.request(&json!({ "command": "delete_topic", "topic": topic }));
    }

    /// Raises a topic's number of partitions.
    pub fn grow_topic(&self, topic: &str, partitions: usize) {
        self.request(&json!({ "command": "grow_topic", "topic": topic, "partitions": partitions }));
    }

    /// Adds a user with [`PASSWORD`] for one SCRAM mechanism.
    pub fn add_scram_user(&self, user: &str, mechanism: &str) {
        let mechanism = mechanism.to_uppercase();
        self.request(&json!({ "command": "add_scram_user", "user": user, "password": PASSWORD, "mechanism": mechanism }));
    }

    /// Allows a user the operation Write on every topic.
    pub fn allow_write(&self, user: &str) {
        self.request(&json!({ "command": "allow_write", "user": user }));
    }

    /// Sets a user's producer quota.
    pub fn limit_bytes(&self, user: &str, per_second: u32) {
        self.request(&json!({ "command": "limit_bytes", "user": user, "rate": per_second }));
    }

    /// Writes an empty record for each key with Kafka's own producer.
    pub fn produce(&self, topic: &str, keys: &[String]) {
        self.request(&json!({ "command": "produce", "topic": topic, "keys": keys }));
    }

    /// Returns a topic's records, in order within each partition.
    pub fn records(&self, topic: &str) -> Vec<Record> {
        let response = self.request(&json!({ "command": "records", "topic": topic }));
        let rows: Vec<(_, _, _, Option<String>, _)> = serde_json::from_value(response).expect("records");
        rows.into_iter()
            .map(|(partition, timestamp, key, value, headers)| Record {
                partition,
                timestamp,
                key,
                is_tombstone: value.is_none(),
                value: value.unwrap_or_default(),
                headers,
            })
            .collect()
    }

    /// Returns the sum of an attribute over the JMX beans that match `pattern`.
    pub fn metric(&self, pattern: &str, name: &str) -> f64 {
        self.request(&json!({ "command": "metric", "pattern": pattern, "name": name }))
            .as_f64()
            .expect("a number")
    }

    /// Returns one of a listener's socket metrics, such as `connection-count`.
    pub fn listener_metric(&self, listener: Listener, name: &str) -> f64 {
        let listener = listener.name();
        self.metric(
            &format!("kafka.server:type=socket-server-metrics,listener={listener},networkProcessor=*"),
            name,
        )
    }
}
