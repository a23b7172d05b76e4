//! `mast export` and `mast apply` keep the admin registry in files.

use crate::admin::resources::{LISTENERS, create_all, is_in_effect};
use crate::support::*;
use mast_admin::state::KINDS;
use mast_tests::{Api, Broker};

/// The kinds that record what has happened, or follow from another kind.
const NOT_SETTINGS: [&str; 15] = [
    "serial",
    "enrolled",
    "erasure",
    "rotation",
    "login",
    "mark",
    "audit",
    "drops",
    "recent_drops",
    "alarms",
    "claim",
    "setup",
    "connector_member",
    "service_group",
    "tenant_restore",
];

const ACME: &str = r#"description = "Acme"

[limits]
connections = 100
max_qos = { value = 1, observe = true }

[user.ann]
password = { env = "ANN" }
groups = ["meters"]

[[rule]]
name = "all"
effect = "allow"
action = "all"

[[ban]]
address = "192.0.2.7"
until = 2999-01-31T12:00:00Z

[connector.hook]
url = "http://127.0.0.1:1/in"
topics = ["m/#"]
token = { file = "token" }
enabled = false
"#;

/// Writes a file below the broker's directory.
pub fn put(broker: &Broker, path: &str, text: &str) {
    let path = broker.dir().join(path);
    std::fs::create_dir_all(path.parent().expect("a directory")).expect("the directory");
    std::fs::write(path, text).expect("the file");
}

fn with_acme() -> Broker {
    let broker = Broker::with("");
    put(&broker, "git/tenants/acme.toml", ACME);
    put(&broker, "git/token", "hook-secret\n");
    assert_contains(&sh(&broker, "ANN=pw mast apply -f git"), &["+ user acme/ann", "7 created"]);
    broker
}

fn dry_run(broker: &Broker, flags: &str) -> String {
    sh(broker, &format!("ANN=${{ANN:-pw}} mast apply -f git --dry-run {flags} || echo exit $?"))
}

#[test]
fn every_kind_is_exported_and_applied_to_an_empty_broker() {
    let first = Broker::with(LISTENERS);
    create_all(&first);
    sh(
        &first,
        r#"mast connector create hook url=http://$HOST:1/in topics=t token=hook-secret 'headers=X-Key: key-secret' -t acme
        echo pw | mast user create 'Ann "B" /é' --attribute site=7 --groups a,b --client-id '%u*' -t acme
        mast user disable 'Ann "B" /é' -t acme
        echo password | mast operator create root --role operator
        mast token create --role viewer --expires-in 1d; mast ban add --source 192.0.2.0/24
        echo '{"rules": []}' | mast rule set - -t globex --yes; mast rule set rules
        mast limit set weight 3 -t acme; mast limit set connections none -t acme"#,
    );
    let exported = sh(
        &first,
        "mast export git; ! grep -r -e hook-secret -e key-secret -e \"$(cat secret)\" git; cat git/broker.toml git/tenants/*",
    );
    assert_contains(&exported, &["secrets/tenants/acme/connector.hook.token"]);
    assert!(!exported.contains("$argon2"), "{exported}");
    assert_contains(
        &sh(&first, "mast apply -f git --dry-run --prune"),
        &["No changes.", "hook.token does not exist, so the stored value is kept"],
    );

    let second = Broker::of_cluster(LISTENERS);
    let (dir, addresses) = (first.dir().display(), format!("s/{}/$HOST/", first.admin().ip()));
    sh(&second, &format!("cp -r {dir}/git {dir}/token .; sed -i \"{addresses}\" git/broker.toml"));
    let (is_applied, refusal) = try_sh(&second, "mast apply -f git");
    assert!(!is_applied);
    assert_contains(&refusal, &["identity.jwt.secret does not exist", "3 mistakes; nothing was changed"]);
    put(&second, "git/secrets/tenants/acme/identity.jwt.secret", JWT_SECRET);
    put(&second, "git/secrets/tenants/acme/connector.hook.token", "hook-secret\n");
    put(&second, "git/secrets/tenants/acme/connector.hook.headers", "X-Key: key-secret\n");
    sh(&second, "mast apply -f git");
    for kind in KINDS.iter().filter(|kind| !NOT_SETTINGS.contains(kind)) {
        let text = match *kind {
            "tenant" => "tenant = ",
            "shared_connector" => "[connector.s]",
            "assignment" => "plan = ",
            kind => kind.trim_end_matches('s'),
        };
        assert_contains(&exported, &[text]);
        second.until(kind, || is_in_effect(kind, &second));
    }
    sh(&second, "mast export again; diff -r -x '*.secret' -x '*.token' -x '*.headers' git again");

    let audit = || Api::bootstrap(&second).get("/api/v1/audit?limit=1").text;
    let before = audit();
    assert_eq!(sh(&second, "mast apply -f git --prune"), "No changes.\n");
    let for_windows =
        r"for f in $(find git -type f); do sed -i -e 's/$/\r/' -e '1s/^/\xef\xbb\xbf/' $f; done";
    assert_eq!(sh(&second, &format!("{for_windows}; mast apply -f git --prune")), "No changes.\n");
    assert_eq!(audit(), before);
}

#[test]
fn a_clone_of_an_export_ignores_its_secrets_too() {
    let broker = with_acme();
    assert_contains(&sh(&broker, "mast export git --force 2>&1"), &["added broker.toml"]);
    let added = sh(
        &broker,
        "git init -q git; git -C git add .; git -C git checkout-index -a --prefix=../clone/
        git init -q clone; echo pw > clone/secrets/bob; git -C clone add -n .",
    );
    assert!(added.contains("tenants/acme.toml") && !added.contains("secrets/bob"), "{added}");
    assert!(!added.contains("secrets/tenants"), "{added}");
}

#[test]
fn a_dry_run_shows_drift_and_only_prune_deletes() {
    let broker = with_acme();
    assert_eq!((login(&broker, "ann", "pw"), dry_run(&broker, "")), (0, "No changes.\n".to_owned()));
    sh(
        &broker,
        "echo pw | mast user create bob -t acme; mast limit set connections 5 -t acme; mast tenant create other",
    );
    put(&broker, "git/token", "new-secret");
    let diff = dry_run(&broker, "");
    assert_contains(
        &diff,
        &["- value: 5", "+ value: 100", r#"+ token: {"file":"token"}"#, "? user acme/bob", "exit 3"],
    );
    assert!(!diff.contains("secret") && !diff.contains("other"), "{diff}");
    assert_eq!(dry_run(&broker, ""), diff);

    sh(&broker, "ANN=new mast apply -f git");
    assert_eq!([login(&broker, "ann", "new"), login(&broker, "bob", "pw")], [0, 0]);
    sh(&broker, "ANN=new mast apply -f git --prune; mast tenant show other");
    assert_ne!(login(&broker, "bob", "pw"), 0);
    put(&broker, "git/broker.toml", "");
    put(&broker, "git/tenants/other.tml", "");
    assert_contains(
        &sh(&broker, "! ANN=new mast apply -f git --prune; rm git/tenants/other.tml"),
        &["rename or move"],
    );
    assert_contains(&sh(&broker, "ANN=new mast apply -f git --prune"), &["- tenant other", "1 deleted"]);
}

#[test]
fn all_mistakes_are_reported_with_their_lines_before_anything_changes() {
    let broker = Broker::with("");
    let files = [
        (
            "broker.toml",
            "[listener.a]\nbind = ['127.0.0.1']\nport = 'x'\n[user.ann]\n[listener.b]\nbind = ['x']\nport = 9\ntenant = 'nobody'",
        ),
        ("tenants/good.toml", "[user.ann]\npassword = { env = 'HOST' }"),
        ("tenants/syntax.toml", "\n[user.ann\n"),
        ("tenants/bad name.toml", ""),
        (
            "tenants/acme.toml",
            "[user.a]\npassword = 'clear'\ngroup = []\n[user.b]\npassword = { env = 'UNSET' }\n[limits]\nconections = 1\nmax_qos = 7\n\
             [[rule]]\nname = 'a'\neffect = 'alow'\naction = 'all'\n[[rule]]\nname = 'b'\neffect = 'deny'\naction = 'all'\ntopics = ['#/x']\n\
             [stream.a]\nfilter = 'm/#'\n[stream.b]\nfilter = 'm/1'\n[group.g]\nfilter = 'x'\norder = 'any'\n\
             [connector.c]\nurl = 'mqtt://127.0.0.1:1'\ntopics = 't'\nqos = 9\n[conector.d]\n[operator.o]\nrole = 'boss'",
        ),
    ];
    files.iter().for_each(|(name, text)| put(&broker, &format!("git/{name}"), text));
    let (is_applied, output) = try_sh(&broker, "mast apply -f git");
    assert!(!is_applied);
    assert_contains(
        &output,
        &[
            "broker.toml:3: ",
            "broker.toml:4: ",
            "broker.toml:6: ",
            "broker.toml:8: ",
            "syntax.toml:2: ",
            "bad name.toml:1: ",
        ],
    );
    for line in [2, 3, 5, 7, 8, 11, 13, 21, 24, 28, 29, 31] {
        assert_contains(&output, &[&format!("git/tenants/acme.toml:{line}: ")]);
    }
    assert_contains(&output, &["did you mean groups?", "did you mean connector?", "nothing was changed"]);
    assert!(!output.contains("clear"), "{output}");

    let numbered = |start: &str, end: &str| String::from_iter((0..500).map(|n| format!("{start}{n}{end}\n")));
    for (text, cause) in [
        (
            format!("[user.a]\ngroups = [{}]", "0,".repeat(100_001)),
            "a.toml:2: this value has more than 100000 items",
        ),
        (numbered("key", " = 1"), "more than 50 mistakes"),
        (numbered("key", " ="), "more than 50 mistakes"),
        (numbered("[user.u", "]\ntypo = 1"), "more than 50 mistakes"),
        (format!("[user.a]\n{}", numbered("key", " = 1")), "more than 50 mistakes"),
        (format!("[user.{}]\ntypo = 1", "x".repeat(50_000)), "unknown key"),
    ] {
        put(&broker, "large/tenants/a.toml", &text);
        let refusal = sh_fails(&broker, "mast apply -f large");
        assert_contains(&refusal, &[cause, "nothing was changed"]);
        assert!(refusal.len() < 30_000, "{cause}: {} bytes", refusal.len());
    }
    assert_eq!(Api::bootstrap(&broker).get("/api/v1/tenants").items("name"), ["default"]);
}

#[test]
fn a_tenant_applies_its_own_file_and_gains_nothing() {
    let broker = with_acme();
    let api = Api::bootstrap(&broker);
    let global = api.post("/api/v1/tokens", &serde_json::json!({ "role": "viewer" })).ok();
    let viewer = api.with(global["token"].as_str().expect("a token"));
    viewer.get("/api/v1/export?kind=user").is(403, "read_only");
    sh(&broker, "mast connector unlock hook -t acme");
    let own = format!("export MAST_TOKEN={}", api.for_tenant("acme").token());
    assert_contains(
        &sh(&broker, &format!("{own}; mast export own; ls own; mast apply -f own --prune")),
        &["No changes."],
    );
    let taken = format!(
        "\n[token.\"{}\"]\nrole = 'admin'\ndigest = '{:064}'",
        global["id"].as_str().expect("an ID"),
        0
    );
    for (from, to, cause) in [
        ("connections = 100", "connections = 200", "limited to one tenant"),
        ("127.0.0.1:1/in", "127.0.0.2:1/in", "is not reused"),
        ("[limits]", &*format!("{taken}\n[limits]"), "another token has this name"),
        (
            "[limits]",
            "[connector.new]\nurl = 'http://127.0.0.1:1'\ntopics = 't'\napproved = true\n[limits]",
            "ask the operator",
        ),
    ] {
        let text = std::fs::read_to_string(broker.dir().join("own/tenants/acme.toml")).expect("the file");
        put(&broker, "changed/tenants/acme.toml", &text.replace(from, to));
        let (is_applied, output) = try_sh(&broker, &format!("{own}; mast apply -f changed"));
        assert!(!is_applied && output.contains(cause), "{to}: {output}");
    }
    let foreign = serde_json::json!({ "kind": "rule", "resources": [{ "spec": { "rules": [] } }, { "tenant": "default", "spec": { "rules": [] } }] });
    let outcomes = api.for_tenant("acme").post("/api/v1/apply", &foreign).ok();
    assert!([0, 1].iter().all(|at| outcomes["items"][at]["mistakes"][0].is_object()), "{outcomes}");
}

#[test]
fn thousands_of_users_are_exported_and_applied() {
    let (first, second) = (Broker::with(""), Broker::with(""));
    sh(
        &first,
        "(echo name; seq -f d%g 1200) > users; mast user import users --generate-passwords out; mast export git",
    );
    assert_contains(
        &sh(&second, &format!("mast apply -f {}/git | tail -1", first.dir().display())),
        &["1200 created"],
    );
    assert_eq!(login(&second, "d1200", sh(&first, "tail -1 out | cut -d, -f2").trim()), 0);
}

#[test]
fn the_published_schema_is_current() {
    let output =
        std::process::Command::new(mast_tests::broker::binary()).args(["export", "--schema"]).output();
    let published = include_str!("../../../docs/apply.schema.json");
    assert!(
        output.expect("mast").stdout == published.as_bytes(),
        "run: mast export --schema > docs/apply.schema.json"
    );
}
