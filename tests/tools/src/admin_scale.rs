//! Measures how the broker's CPU time grows with the number of users, rules, tenants, bans and imported clients.

use mast_tests::usage::cpu;
use mast_tests::{Api, Broker};
use serde_json::{Value, json};
use std::fmt::Write;
use std::process::{Command, Stdio};

const HASH: &str = "$7$101$AQIDBAUGBwgJCgsM$ElKF/yT2lAwrOIqDbqwyDkdEWWjEv9xNCPp7zaw7NgKePlIs4CqOpY89+U/jSu9Z0ymojy1xkdWS2VfMzvRKZw==";
/// Users per CSV request. A debug build must import them within the request's timeout.
const CSV_ROWS: usize = 20_000;
/// The most bans that one tenant may have.
const BANS_PER_TENANT: usize = 10_000;

/// Something to create many of.
pub struct Job {
    pub name: &'static str,
    /// The larger of the two sizes at full scale.
    pub full_size: usize,
    /// Creates this many, and returns the CPU seconds that it took.
    pub run: fn(usize) -> f64,
}

pub const JOBS: [Job; 10] = [
    Job { name: "users-csv", full_size: 1_000_000, run: |n| with_api(|api| import_users(api, n)) },
    Job { name: "users", full_size: 100_000, run: |n| with_api(|api| create_users(api, n)) },
    Job { name: "users-restart", full_size: 1_000_000, run: restart_with_users },
    Job { name: "rules-toml", full_size: 100_000, run: start_with_rules },
    Job { name: "tenants", full_size: 10_000, run: |n| with_api(|api| create_tenants(api, n)) },
    Job { name: "tenants-toml", full_size: 10_000, run: start_with_tenants },
    Job { name: "tenants-furnished", full_size: 10_000, run: |n| with_api(|api| furnish_tenants(api, n)) },
    Job { name: "tenant-deletion", full_size: 1_000_000, run: delete_tenant_with_users },
    Job { name: "bans", full_size: 50_000, run: |n| with_api(|api| create_bans(api, n)) },
    Job { name: "dynsec-clients", full_size: 30_000, run: import_dynamic_security },
];

/// Includes the shutdown, which writes a checkpoint. A job that ends before the store's next checkpoint would otherwise seem
/// cheaper than it is.
fn measure(mut broker: Broker, work: impl FnOnce(&Api)) -> f64 {
    let startup = cpu(&broker);
    work(&Api::bootstrap(&broker));
    let earlier_children = cpu_of_children();
    let status = broker.terminate();
    assert!(status.success(), "SIGTERM: {status}\n{}", broker.log());
    cpu_of_children() - earlier_children - startup
}

fn with_api(work: impl FnOnce(&Api)) -> f64 {
    measure(Broker::start(), work)
}

fn create_tenants(api: &Api, count: usize) {
    for n in 0..count {
        api.post("/api/v1/tenants", &json!({ "name": format!("t{n}") })).ok();
    }
}

/// Gives each tenant a token, a user, rules and a limit.
fn furnish_tenants(api: &Api, count: usize) {
    create_tenants(api, count);
    let rules =
        json!({ "rules": [{ "name": "own", "effect": "allow", "action": "all", "topics": ["d/%u/#"] }] });
    for n in 0..count {
        let (own, path) = (api.for_tenant(&format!("t{n}")), format!("/api/v1/tenants/t{n}"));
        own.post(&format!("{path}/users"), &json!({ "name": "device", "hash": HASH })).ok();
        own.put(&format!("{path}/rules"), &rules).ok();
        api.put(&format!("{path}/limits/connections"), &json!({ "value": 100 })).ok();
    }
}

fn create_users(api: &Api, count: usize) {
    for n in 0..count {
        api.post("/api/v1/tenants/default/users", &json!({ "name": format!("u{n}"), "hash": HASH })).ok();
    }
}

/// Creates the tenant `t0` with this many users.
fn import_users(api: &Api, count: usize) {
    create_tenants(api, 1);
    for first in (0..count).step_by(CSV_ROWS) {
        let mut csv = String::from("name,hash\n");
        (first..count.min(first + CSV_ROWS)).for_each(|n| writeln!(csv, "u{n},{HASH}").expect("a string"));
        api.post("/api/v1/tenants/t0/user-import", &json!({ "csv": csv })).ok();
    }
}

fn restart_with_users(count: usize) -> f64 {
    let mut broker = Broker::start();
    import_users(&Api::bootstrap(&broker), count);
    broker.restart();
    cpu(&broker)
}

fn delete_tenant_with_users(count: usize) -> f64 {
    let mut broker = Broker::start();
    import_users(&Api::bootstrap(&broker), count);
    // Keeps the import's checkpoint out of the measurement.
    broker.restart();
    measure(broker, |api| {
        api.delete("/api/v1/tenants/t0").ok();
        while api.get("/api/v1/tenants/t0").status != 404 {
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
    })
}

fn create_bans(api: &Api, count: usize) {
    create_tenants(api, count.div_ceil(BANS_PER_TENANT));
    for n in 0..count {
        let ban = json!({ "tenant": format!("t{}", n / BANS_PER_TENANT), "client_id": format!("c{n}") });
        api.post("/api/v1/bans", &ban).ok();
    }
}

fn start_with_rules(count: usize) -> f64 {
    let rule = |n| format!("[[rule]]\nname = 'r{n}'\neffect = 'allow'\ntopics = ['site/{n}/#']\n");
    cpu(&Broker::with(&(0..count).map(rule).collect::<String>()))
}

fn start_with_tenants(count: usize) -> f64 {
    let tenant = |n| format!("[[tenant.t{n}.rule]]\neffect = 'allow'\ntopics = ['d/%c/#']\n");
    cpu(&Broker::with(&(0..count).map(tenant).collect::<String>()))
}

/// Each client has a role of its own.
fn import_dynamic_security(count: usize) -> f64 {
    let client = |n| json!({ "username": format!("u{n}"), "encoded_password": HASH, "roles": [{ "rolename": format!("r{n}") }] });
    let acl = |acltype, n| json!({ "acltype": acltype, "topic": format!("d/{n}/#"), "allow": true });
    let role = |n| json!({ "rolename": format!("r{n}"), "acls": [acl("publishClientSend", n), acl("subscribePattern", n)] });
    let (clients, roles): (Vec<Value>, Vec<Value>) = (0..count).map(|n| (client(n), role(n))).unzip();
    let broker = Broker::prepared();
    broker.write("dynsec.json", &format!("{:#}", json!({ "clients": clients, "roles": roles })));
    broker.write(
        "mosquitto.conf",
        "listener 1883\nplugin mosquitto_dynamic_security.so\nplugin_opt_config_file dynsec.json\n",
    );
    let before = cpu_of_children();
    let status = Command::new(mast_tests::broker::binary())
        .args(["import", "mosquitto", "mosquitto.conf", "--out", "out"])
        .current_dir(broker.dir())
        .stdout(Stdio::null())
        .status();
    assert!(status.expect("mast runs").success(), "the import failed");
    cpu_of_children() - before
}

/// The CPU seconds of this process's children that have ended.
fn cpu_of_children() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("the process's statistics");
    // cutime and cstime, in hundredths of a second.
    let fields = stat.rsplit(')').next().expect("a name").split_whitespace().skip(13).take(2);
    fields.map(|ticks| ticks.parse::<f64>().expect("a number")).sum::<f64>() / 100.0
}
