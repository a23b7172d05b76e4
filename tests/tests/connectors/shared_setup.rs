//! What the tests of shared connectors need: a node or a cluster with many tenants, and a webhook.

use crate::connectors::integrations::envelopes;
use crate::support::{JWT_SECRET, jwt, publish, publish_many};
use mast_tests::http::{Request, Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::TcpStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use tempfile::NamedTempFile;

pub const PATH: &str = "/api/v1/connectors/db";

/// A single node, or two edges. Requests go to the first, and clients connect to the last.
pub struct Deployment {
    pub nodes: Vec<Broker>,
    servers: Option<Servers>,
    /// Clients log in with tokens, so that a tenant needs no user.
    secret: NamedTempFile,
    /// A whole restore deletes its file.
    token: OnceLock<String>,
}

/// A node and then a cluster, neither of them started. `config` can continue a cluster's `[cluster]` section.
pub fn stopped_deployments(config: &str) -> impl Iterator<Item = Deployment> {
    [false, true].into_iter().map(move |is_cluster| Deployment::stopped(is_cluster, config))
}

/// A running node and then a running cluster.
pub fn deployments() -> impl Iterator<Item = Deployment> {
    stopped_deployments("").map(|mut deployment| {
        deployment.launch();
        deployment
    })
}

pub fn login_to(tenant: &str, client_id: &str) -> Connect {
    Connect::v5(client_id).login("ann", &jwt(JWT_SECRET.as_bytes(), &json!({ "tenant": tenant })))
}

/// Connects as soon as the node admits the tenant's clients.
pub fn first_client(node: &Broker, tenant: &str) -> Client {
    let mut admitted = None;
    node.until(&format!("a client of {tenant}"), || {
        let Ok(stream) = TcpStream::connect(node.address()) else { return false };
        stream.set_nodelay(true).expect("TCP_NODELAY");
        let (client, connack) = login_to(tenant, "").attempt_on(stream);
        admitted = (connack.reason() == 0).then_some(client);
        admitted.is_some()
    });
    admitted.expect("just seen")
}

/// The values of the headers that a server could take for `Mast-Tenant`.
pub fn named_tenants(head: &str) -> Vec<String> {
    let head = head.to_lowercase().replace('_', "-");
    head.lines().filter_map(|line| line.strip_prefix("mast-tenant: ")).map(str::to_owned).collect()
}

impl Deployment {
    pub fn stopped(is_cluster: bool, config: &str) -> Deployment {
        let secret = NamedTempFile::new().expect("a file");
        std::fs::write(secret.path(), JWT_SECRET).expect("a file");
        let deployment = Deployment {
            nodes: (0..=u8::from(is_cluster)).map(|_| Broker::prepared()).collect(),
            servers: is_cluster.then(|| Servers::start(1)),
            secret,
            token: OnceLock::new(),
        };
        deployment.configure(config);
        deployment
    }

    pub fn configure(&self, config: &str) {
        (0..self.nodes.len()).for_each(|index| self.configure_node(index, config));
    }

    pub fn configure_node(&self, index: usize, config: &str) {
        let cluster = self.servers.as_ref().map_or_else(String::new, |servers| {
            format!("[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{}'\nreplicas = 1\nlease = '5s'\n", servers.urls()[0])
        });
        let secret = self.secret.path().display();
        let name = ["a", "b"][index];
        self.nodes[index].configure(&format!(
            "[jwt]\nalgorithms = ['HS256']\naudience = ['*']\nsecret_file = '{secret}'\n\
             [node]\nname = '{name}'\nshards = 2\n{cluster}{config}\n"
        ));
    }

    pub fn launch(&mut self) {
        self.nodes.iter_mut().for_each(Broker::launch);
    }

    pub fn stop(&mut self) {
        for node in &mut self.nodes {
            assert!(node.terminate().success());
        }
    }

    pub fn restart(&mut self) {
        self.stop();
        self.launch();
    }

    /// Tells the tables and topics of the two deployments apart.
    pub fn name(&self) -> &'static str {
        if self.servers.is_some() { "edges" } else { "node" }
    }

    pub fn last(&self) -> &Broker {
        self.nodes.last().expect("a node")
    }

    pub fn api_of(&self, node: &Broker) -> Api {
        Api::at(node, self.token.get_or_init(|| Api::bootstrap(&self.nodes[0]).token().to_owned()))
    }

    pub fn api(&self) -> Api {
        self.api_of(&self.nodes[0])
    }

    /// Runs a command whose arguments have no spaces.
    #[track_caller]
    pub fn run(&self, command: &str) -> String {
        self.api().run(&Vec::from_iter(command.split(' ')))
    }

    pub fn until(&self, what: &str, done: impl FnMut() -> bool) {
        self.nodes[0].until(&format!("{what} ({})", self.name()), done);
    }

    pub fn add_tenants(&self, names: &[impl AsRef<str>]) {
        for name in names {
            self.api().post("/api/v1/tenants", &json!({ "name": name.as_ref() })).ok();
        }
    }

    /// Creates the connector `db`. By default it takes `t/#` of all tenants.
    pub fn share(&self, mut settings: Value) {
        if settings.get("plans").is_none() {
            settings["tenants"] = json!(["*"]);
        }
        if settings.get("topics").is_none() {
            settings["topics"] = json!(["t/#"]);
        }
        settings["retry_min"] = json!("20ms");
        settings["retry_max"] = json!("200ms");
        self.api().put(PATH, &json!({ "settings": settings })).ok();
    }

    pub fn change(&self, settings: &Value) {
        self.api().patch(PATH, &json!({ "settings": settings })).ok();
    }

    pub fn unshare(&self) {
        self.api().delete(PATH).ok();
    }

    pub fn client(&self, tenant: &str) -> Client {
        first_client(self.last(), tenant)
    }

    pub fn send(&self, tenant: &str, payload: &str) {
        assert!(self.client(tenant).publish("t/1", payload, 1) < 0x80);
    }

    /// Publishes the numbers below `count` after `prefix`, each on its own topic.
    pub fn send_numbers(&self, tenant: &str, prefix: &str, count: usize) {
        publish_many(&mut self.client(tenant), count, |n, id| {
            publish(&format!("t/{n}"), id, &format!("{prefix}{n}"))
        });
    }

    /// The connector in one tenant, or an error.
    pub fn view(&self, tenant: &str) -> Value {
        self.api().get(&format!("/api/v1/tenants/{tenant}/connectors/@db")).json()
    }

    pub fn until_counts(&self, tenant: &str, delivered: usize, dead_letters: usize) {
        self.until(&format!("{delivered} messages and {dead_letters} dead letters of {tenant}"), || {
            let view = self.view(tenant);
            [&view["delivered"], &view["dead_letters"], &view["backlog"]] == [delivered, dead_letters, 0]
        });
    }

    pub fn has_session(&self, tenant: &str) -> bool {
        self.run(&format!("session list -t {tenant}")).contains("$connector/@db")
    }

    pub fn until_left(&self, tenant: &str) {
        self.until(&format!("{tenant} to leave"), || {
            self.view(tenant).get("state").is_none() && !self.has_session(tenant)
        });
    }
}

#[derive(Default)]
pub struct HookState {
    /// It responds with 503.
    pub is_down: bool,
    /// It takes a request with `poison` or `crash`, instead of responding with 422 or 500.
    pub is_lenient: bool,
    /// It responds to a request with `hang`.
    is_released: bool,
    pub open_requests: usize,
    pub accepted: Vec<Value>,
}

/// A webhook that takes envelopes.
pub struct Hook {
    pub server: Server,
    shared: Arc<(Mutex<HookState>, Condvar)>,
}

fn respond(state: &Mutex<HookState>, released: &Condvar, request: &Request) -> u16 {
    let mut state = state.lock().expect("a lock");
    state.open_requests += 1;
    let hangs = request.body.contains("hang");
    let mut state = released.wait_while(state, |state| hangs && !state.is_released).expect("a lock");
    state.open_requests -= 1;
    if state.is_down {
        503
    } else if !state.is_lenient && request.body.contains("poison") {
        422
    } else if !state.is_lenient && request.body.contains("crash") {
        500
    } else {
        state.accepted.extend(envelopes(&request.body));
        200
    }
}

impl Hook {
    pub fn start() -> Hook {
        let shared = Arc::<(Mutex<HookState>, Condvar)>::default();
        let own = Arc::clone(&shared);
        Hook {
            server: Server::start(move |request| Response::with(respond(&own.0, &own.1, request), "")),
            shared,
        }
    }

    pub fn url(&self) -> String {
        self.server.url("/")
    }

    pub fn state(&self) -> MutexGuard<'_, HookState> {
        self.shared.0.lock().expect("a lock")
    }

    pub fn set_down(&self, is_down: bool) {
        self.state().is_down = is_down;
    }

    pub fn release(&self) {
        self.state().is_released = true;
        self.shared.1.notify_all();
    }

    /// The payloads that it has accepted for a tenant, without repetitions.
    pub fn payloads(&self, tenant: &str) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let accepted = self.state().accepted.clone();
        let own = accepted.iter().filter(|envelope| envelope["tenant"] == tenant);
        let payloads = own.filter_map(|envelope| envelope["payload"].as_str());
        payloads.filter(|payload| seen.insert(*payload)).map(str::to_owned).collect()
    }

    /// Waits for the last of these payloads, which share a topic, and asserts that the tenant has delivered no others.
    #[track_caller]
    pub fn expect(&self, deployment: &Deployment, tenant: &str, payloads: &[&str]) {
        let last = payloads.last().expect("a payload");
        deployment
            .until(&format!("{last} of {tenant}"), || self.payloads(tenant).iter().any(|own| own == last));
        assert_eq!(self.payloads(tenant), payloads, "{tenant} ({})", deployment.name());
    }

    /// Asserts that each request so far has held the messages of only the tenant in its header.
    pub fn assert_separate_requests(&self) {
        for request in self.server.seen() {
            for envelope in envelopes(&request.body) {
                assert_eq!(json!(named_tenants(&request.head)), json!([envelope["tenant"]]), "{request:?}");
            }
        }
    }
}
