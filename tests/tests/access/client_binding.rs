//! A rule with `%c` confines only clients that cannot choose their client ID. Any other case needs a confirmation, or
//! draws a warning.

use crate::support::*;
use mast_tests::{Api, Broker, Connect};
use serde_json::{Value, json};

const WARNING: &str = "can choose the client ID";
const RULES: &str = "/api/v1/tenants/acme/rules";
const USERS: &str = "/api/v1/tenants/acme/users";

fn by_client_id() -> Value {
    json!({ "name": "own", "effect": "allow", "topics": ["devices/%c/#"] })
}

fn with_tenant() -> (Broker, Api) {
    let broker = Broker::with("[auth]\nallow_anonymous = false");
    sh(&broker, "mast tenant create acme");
    let api = Api::bootstrap(&broker);
    (broker, api)
}

fn warns(response: &Value) -> bool {
    response["warnings"].to_string().contains(WARNING)
}

/// The first code block after a heading of the manual.
pub(super) fn example(page: &str, heading: &str) -> String {
    let text =
        std::fs::read_to_string(mast_tests::broker::workspace().join("docs").join(page)).expect("the page");
    let (_, section) = text.split_once(heading).expect("the heading");
    let block = section.split("```").nth(1).expect("a code block");
    block.split_once('\n').expect("a language").1.to_owned()
}

#[test]
fn the_onboarding_recipe_and_the_example_rule_confine_a_device() {
    let (broker, _) = with_tenant();
    broker.write("rules.json", &example("admin-api.md", "### Rules"));
    let onboarding = example("devices.md", "## Onboard a batch");
    let output = sh(&broker, &format!("{onboarding}\nmast rule set -t acme rules.json"));
    assert!(!output.contains(WARNING), "{output}");
    let password = sh(&broker, "grep ^sensor-1, passwords.csv | cut -d, -f2");
    let connect = |client_id: &str| Connect::v5(client_id).login("sensor-1", password.trim());
    connect("sensor-2").expect_refusal(&broker, 0x85);
    let mut device = connect("sensor-1").open(&broker);
    assert!(device.publish("devices/sensor-1/state", "on", 1) < 0x80);
    assert_eq!(device.publish("devices/sensor-2/state", "on", 1), 0x87);
}

#[test]
fn setting_rules_asks_and_warns_only_if_an_unbound_user_gets_topics_by_client_id() {
    let (broker, api) = with_tenant();
    sh(&broker, "echo pw | mast user create -t acme free --groups apps");
    sh(&broker, "echo pw | mast user create -t acme bound --groups devices --client-id %u");
    for (changes, is_expected) in [
        (json!({}), true),
        (json!({ "topics": ["devices/${clientid}/#"] }), true),
        (json!({ "groups": ["apps"] }), true),
        (json!({ "client_ids": ["sensor-*"] }), true),
        (json!({ "groups": ["devices"] }), false),
        (json!({ "client_ids": ["%u"] }), false),
        (json!({ "topics": ["devices/%u/%c/#"] }), false),
        (json!({ "effect": "deny" }), false),
    ] {
        let mut rule = by_client_id();
        for (key, value) in changes.as_object().expect("an object") {
            rule[key] = value.clone();
        }
        let put = if is_expected || rule["effect"] == "deny" { Api::put_confirmed } else { Api::put };
        assert_eq!(warns(&put(&api, RULES, &json!({ "rules": [rule] })).ok()), is_expected, "{changes}");
        sh(&broker, "mast rule delete -t acme");
    }
    broker.write("rules.json", &json!({ "rules": [by_client_id()] }).to_string());
    assert_contains(&sh_fails(&broker, "mast rule set -t acme rules.json"), &[WARNING, "free", "--yes"]);
    assert_eq!(api.get(RULES).ok()["revision"], 0);
    sh(&broker, "mast rule set --yes -t acme rules.json");
    // Only the first such rule asks.
    assert_contains(&sh(&broker, "mast rule set -t acme rules.json"), &[WARNING, "free"]);
    sh(&broker, "mast rule delete -t acme");
    assert_contains(&sh(&broker, "mast rule set --yes rules.json"), &[WARNING, "of the node"]);
}

#[test]
fn a_plan_asks_before_it_gives_an_unbound_user_topics_by_client_id() {
    let (broker, _) = with_tenant();
    broker.write("rules.json", &json!({ "rules": [by_client_id()] }).to_string());
    sh(
        &broker,
        "echo pw | mast user create -t acme free; mast plan create p; mast rule set rules.json --plan p",
    );
    assert_contains(&sh_fails(&broker, "mast tenant set acme --plan p"), &[WARNING, "free"]);
    sh(&broker, "mast user delete -t acme free; mast tenant set acme --plan p");
}

#[test]
fn under_a_rule_by_client_id_new_users_are_bound_by_default() {
    let (broker, api) = with_tenant();
    sh(&broker, "mast tenant create other; echo pw | mast user create -t acme earlier");
    api.put_confirmed(RULES, &json!({ "rules": [by_client_id()] })).ok();
    sh(&broker, "echo pw | mast user create -t acme created; echo pw | mast user create -t other elsewhere");
    sh(&broker, "echo pw | mast user create -t acme root --superuser true");
    sh(&broker, "printf 'name,password\\nimported,pw\\n' > users.csv; mast user import -t acme users.csv");
    sh(&broker, "mast export files -t acme");
    let add_user = r#"printf '\n[user.applied]\npassword = { env = "PW" }\n' >> files/tenants/acme.toml"#;
    sh(&broker, &format!("{add_user}; PW=pw mast apply -f files"));
    assert_eq!(sh(&broker, "PW=pw mast apply -f files"), "No changes.\n");
    for user in ["created", "imported", "applied"] {
        Connect::v5("victim").login(user, "pw").expect_refusal(&broker, 0x85);
        Connect::v5(user).login(user, "pw").open(&broker).ping();
    }
    for user in ["earlier", "elsewhere", "root"] {
        Connect::v5(&format!("any-{user}")).login(user, "pw").open(&broker).ping();
    }
    api.post(USERS, &json!({ "name": "a*", "password": "pw" })).is(422, "invalid");
}

#[test]
fn creating_changing_or_importing_an_unbound_user_warns() {
    let (broker, api) = with_tenant();
    assert!(!warns(&api.put(RULES, &json!({ "rules": [by_client_id()] })).ok()));
    assert_contains(&sh(&broker, "echo pw | mast user create -t acme d1 --client-id '*'"), &[WARNING]);
    for (pattern, is_expected) in [
        ("%u", false),
        ("fixed", false),
        ("%u-*", true),
        ("d1-*", true),
        ("%u*", true),
        ("d*", true),
        ("*", true),
        ("", true),
    ] {
        let response = api.patch(&format!("{USERS}/d1"), &json!({ "client_id": pattern })).ok();
        assert_eq!(warns(&response), is_expected, "{pattern}");
    }
    let import = "printf 'name,client_id\\nd2,*\\n' > users.csv; mast user import -t acme users.csv --generate-passwords out.csv";
    assert_contains(&sh(&broker, import), &[WARNING, "d2"]);
}

#[test]
fn apply_warns_about_unbound_users() {
    let (broker, _) = with_tenant();
    sh(&broker, "echo pw | mast user create -t acme d1; mast export files -t acme");
    let add_rule =
        r#"printf '\n[[rule]]\neffect = "allow"\ntopics = ["devices/%%c/#"]\n' >> files/tenants/acme.toml"#;
    assert_contains(&sh_fails(&broker, &format!("{add_rule}; mast apply -f files")), &[WARNING, "d1"]);
    assert_contains(&sh(&broker, "mast apply -f files --yes"), &["warning: in tenant acme", WARNING]);
}

#[test]
fn the_configuration_check_warns_about_every_login_that_leaves_the_client_id_open() {
    let broker = Broker::prepared();
    sh(&broker, &format!("mast passwd -c -b users ann pw; echo {JWT_SECRET} > secret"));
    broker.write("acl", "pattern readwrite devices/%c/#\n");
    let rule = "[[rule]]\neffect = 'allow'\ntopics = ['devices/%c/#']";
    let file = "[auth]\npassword_file = '{dir}/users'";
    let tokens = "[jwt]\nalgorithms = ['HS256']\naudience = ['*']\nsecret_file = '{dir}/secret'";
    let certificates =
        "[auth]\nallow_anonymous = false\n[[certificate]]\ncn = '*'\ntenant = 'default'\nuser = '%cn'";
    let manual = example("identity.md", "## Client certificates");
    let of_manual = manual.lines().find(|line| line.starts_with("client_id")).expect("a pattern");
    for (config, expected) in [
        (format!("{file}\n{rule}"), Some("password file")),
        (format!("{file}\nacl_file = '{{dir}}/acl'"), Some("line 1")),
        (
            format!("{file}\n[listener.main]\nbind = ['{{ip}}']\nacl_file = '{{dir}}/acl'"),
            Some("listener main"),
        ),
        (format!("[auth]\nallow_anonymous = true\n{rule}"), Some("anonymous")),
        (format!("{tokens}\n{rule}"), Some("client_id_claim")),
        (format!("{tokens}\nclient_id_claim = 'sub'\n{rule}"), None),
        (format!("{file}\n{rule}\nclient_ids = ['%u']"), None),
        (format!("{file}\n{rule}\nclient_ids = ['%u-*']"), Some("password file")),
        (format!("{certificates}\nclient_id = '%u-*'\n{rule}"), Some("with a certificate")),
        (format!("{certificates}\n{of_manual}\n{rule}"), None),
    ] {
        broker.configure(&config);
        let output = sh(&broker, "mast config check -c mast.toml");
        match (output.lines().find(|line| line.contains(WARNING)), expected) {
            (Some(line), Some(part)) => assert_contains(line, &[part]),
            (None, None) => {}
            (Some(_), None) | (None, Some(_)) => panic!("{config}: {output}"),
        }
    }
}

#[test]
fn a_reload_and_a_start_warn_about_stored_users_under_a_configured_rule() {
    let (mut broker, _) = with_tenant();
    sh(&broker, "echo pw | mast user create -t acme d1");
    broker
        .configure("[auth]\nallow_anonymous = false\n[[rule]]\neffect = 'allow'\ntopics = ['devices/%c/#']");
    broker.restart();
    broker.until("the warning at the start", || broker.log().contains(WARNING));
    assert_contains(&sh(&broker, "mast reload"), &[WARNING, "d1"]);
}

#[test]
fn a_reload_asks_before_a_rule_by_client_id_opens_topics() {
    let config = |topic: &str| {
        format!("[auth]\nallow_anonymous = false\n[[rule]]\neffect = 'allow'\ntopics = ['{topic}']")
    };
    let broker = Broker::with(&config("devices/%u/#"));
    sh(&broker, "echo pw | mast user create -t default d1");
    let mut device = Connect::v5("victim").login("d1", "pw").open(&broker);
    broker.configure(&config("devices/%c/#"));
    assert_contains(&sh_fails(&broker, "mast reload </dev/null"), &[WARNING, "d1", "--yes"]);
    assert_eq!(device.publish("devices/victim/state", "on", 1), 0x87);
    sh(&broker, "mast reload --yes");
    assert!(broker.reload(), "only the first such rule asks");
}

#[test]
fn accepting_the_acls_of_unbound_tokens_needs_a_confirmation() {
    let (broker, _) = with_tenant();
    broker.write("secret", JWT_SECRET);
    let secret_file = broker.dir().join("secret");
    let of_node = format!("mast authenticator set jwt secret_file={}", secret_file.display());
    let of_tenant = format!("mast identity set -t acme jwt issuer=own secret={JWT_SECRET}");
    for command in [of_node, of_tenant] {
        let set = format!("{command} algorithms=HS256 audience=mast acl_claim=acl");
        assert_contains(&sh_fails(&broker, &set), &["tenant acme", "without client_id_claim", "--yes"]);
        sh(&broker, &format!("{set} client_id_claim=sub"));
    }
}

#[test]
fn accepting_unbound_tokens_under_a_rule_by_client_id_needs_a_confirmation() {
    let (broker, api) = with_tenant();
    api.put(RULES, &json!({ "rules": [by_client_id()] })).ok();
    let set = format!(
        "mast identity set -t acme jwt issuer=own secret={JWT_SECRET} algorithms=HS256 audience=mast"
    );
    assert_contains(&sh_fails(&broker, &set), &[WARNING, "client_id_claim", "--yes"]);
    sh(&broker, &format!("{set} client_id_claim=sub"));
}
