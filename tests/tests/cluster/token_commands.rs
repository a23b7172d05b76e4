//! `mast cluster init`, `join` and `token`, without a running cluster.

use crate::support::{assert_contains, sh, sh_fails};
use mast_tests::Broker;
use std::os::unix::fs::MetadataExt;

const CORES: &str = "127.0.0.1:6221 127.0.0.1:6222 127.0.0.1:6223";
const INIT: &str = "mast cluster init -c mast.toml";
const JOIN: &str = "mast cluster join -c mast.toml";

fn node(more: &str) -> Broker {
    let node = Broker::prepared();
    node.configure(&format!("# The operator's comment.\n[node]\ndata_dir = '{{dir}}/data'\n{more}"));
    node
}

fn read(node: &Broker, name: &str) -> String {
    std::fs::read_to_string(node.dir().join(name)).expect(name)
}

fn new_token(node: &Broker) -> String {
    sh(node, &format!("mast cluster init --print --name plant {CORES} | tee token")).trim().to_owned()
}

fn secret_of(token: &str) -> &str {
    token.split('/').nth(4).expect("a secret")
}

#[test]
fn init_configures_the_node_and_can_be_repeated() {
    let node = node("");
    let before = read(&node, "mast.toml");
    let report = sh(&node, &format!("{INIT} {CORES} > token"));
    assert_contains(&report, &["saved the token", "role = \"core,edge\""]);
    let token = read(&node, "token");
    assert_eq!(read(&node, "cluster-token"), token);
    assert_eq!(node.dir().join("cluster-token").metadata().expect("the token").mode() & 0o777, 0o600);
    let configured = read(&node, "mast.toml");
    assert!(configured.starts_with(&before), "{configured}");

    assert_contains(&sh(&node, &format!("{INIT} {CORES} > again")), &["nothing changed"]);
    assert_eq!(read(&node, "again"), token);
    assert_contains(&sh(&node, &format!("{JOIN} < token")), &["nothing changed"]);
    assert_contains(&sh_fails(&node, &format!("{INIT} 127.0.0.1")), &["already has the token", "--add"]);
    assert_eq!(sh(&node, "mast cluster token -c mast.toml"), token);
    assert_eq!(read(&node, "mast.toml"), configured);
}

#[test]
fn a_token_supplies_defaults_and_explicit_keys_win() {
    let node = node("[cluster] # ports\nroute_port = 6223");
    new_token(&node);
    sh(&node, &format!("{JOIN} --role core < token"));
    assert_contains(
        &sh(&node, "mast config show -c mast.toml"),
        &["name = \"plant\"", "cores = [\"127.0.0.1:6221\", ", "leaf_port = 7423", "client_port = 4223"],
    );
    let show = "MAST__CLUSTER__SECRET=$(cat token) mast config show -c /dev/null --role edge";
    assert_contains(&sh(&node, show), &["join = [\"127.0.0.1:7421\", ", "cores = []"]);
    assert_contains(
        &sh(&node, &format!("MAST__CLUSTER__NAME=own {show} --join 127.0.0.1:1")),
        &["join = [\"127.0.0.1:1\"]", "name = \"own\""],
    );
}

#[test]
fn settings_that_conflict_are_left_to_the_operator() {
    let single = node("[cluster]\nrole = 'all-in-one'");
    new_token(&single);
    let before = read(&single, "mast.toml");
    let report = sh(&single, &format!("{JOIN} --role edge < token"));
    assert_contains(&report, &["is unchanged", "role = \"edge\"\nsecret_file = "]);
    assert_eq!(read(&single, "mast.toml"), before);

    let plain = node("[cluster]\nrole = 'core'\nsecret_file = '{dir}/secret'");
    new_token(&plain);
    plain.write("secret", "the secret of a test");
    assert_contains(&sh_fails(&plain, &format!("{JOIN} < token")), &["plain secret"]);
    assert_eq!(read(&plain, "secret"), "the secret of a test");
}

#[test]
fn a_damaged_token_is_refused_with_its_cause_and_not_quoted() {
    let node = node("");
    let token = new_token(&node);
    let before = read(&node, "mast.toml");
    for (text, cause) in [
        (token[..token.len() - 1].to_owned(), "cut short"),
        (token[..token.len() - 9].to_owned(), "cut short"),
        (token[..token.len() - 30].to_owned(), "cut short"),
        (token[..20].to_owned(), "cut short"),
        (token[5..].to_owned(), "cut short"),
        (format!("'{token}'"), "mistyped"),
        (token.replace("6222", "6224"), "mistyped"),
        (token.replace("mast-cluster", "mast-clustre"), "mistyped"),
        (format!("{token}\nalso: {token}"), "--rotate"),
    ] {
        node.write("damaged", &text);
        for script in [
            format!("{JOIN} < damaged"),
            "MAST__CLUSTER__SECRET_FILE=damaged mast config check -c mast.toml --role edge".to_owned(),
        ] {
            let refusal = sh_fails(&node, &script);
            assert_contains(&refusal, &[cause]);
            assert!(!refusal.contains(&secret_of(&token)[..16]), "{refusal}");
        }
    }
    assert_contains(&sh_fails(&node, &format!("echo 0123456789abcdef | {JOIN}")), &["not a cluster token"]);
    assert_contains(&sh_fails(&node, &format!("{JOIN} < /dev/null")), &["empty"]);
    assert_eq!(read(&node, "mast.toml"), before);
    assert_eq!(sh(&node, "ls -A"), "damaged\nmast.toml\ntoken\n");
}

#[test]
fn the_token_of_another_cluster_is_refused() {
    let node = node("");
    sh(&node, &format!("{INIT} {CORES} > own"));
    new_token(&node);
    assert_contains(
        &sh_fails(&node, &format!("{JOIN} < token")),
        &["another cluster", "mast cluster forget"],
    );
    assert_eq!(read(&node, "cluster-token"), read(&node, "own"));
}

#[test]
fn a_plain_secret_may_resemble_a_token() {
    sh(
        &node(""),
        "MAST__CLUSTER__SECRET=mast-cluster-very/secret mast config check -c mast.toml --role core",
    );
}

/// The Helm chart makes tokens with text functions.
#[test]
fn a_token_can_be_made_with_text_tools() {
    let node = node("");
    let make = |version: u8| {
        format!(
            "body=mast-cluster-v{version}/mast/127.0.0.1/1/$(printf %064d 7)
             echo $body/$(printf %s $body | sha256sum | cut -c1-8) | fold -w 40 | {JOIN}"
        )
    };
    assert_contains(&sh_fails(&node, &make(2)), &["newer version"]);
    assert_contains(&sh(&node, &make(1)), &["saved the token"]);
}

#[test]
fn no_command_shows_a_token_in_the_wrong_place() {
    let node = node("");
    let token = new_token(&node);
    let output = sh(
        &node,
        &format!(
            "{JOIN} < token; token=$(cat token)
             mast config show --origin -c mast.toml; mast config check -c mast.toml; mast doctor -c mast.toml || true
             MAST__CLUSTER__SECRET=$token mast config show --role core -c /dev/null
             {JOIN} $token && exit 1; mast --join=$token && exit 1
             for key in SECRET_FILE JOIN ROLE; do env MAST__CLUSTER__$key=$token mast config show -c mast.toml && exit 1; done
             true"
        ),
    );
    assert_contains(&output, &["must not be an argument", "the cluster token itself"]);
    assert!(!output.contains(secret_of(&token)), "{output}");
}

#[test]
fn changed_addresses_keep_the_secret_and_apply_with_join() {
    let node = node("");
    let token = new_token(&node);
    sh(&node, &format!("{JOIN} < token"));
    let change = "mast cluster token -c mast.toml";
    sh(&node, &format!("{change} --add 127.0.0.1:6224 --remove 127.0.0.1:6221 > changed"));
    assert_eq!(read(&node, "cluster-token").trim(), token);
    sh(&node, &format!("{JOIN} < changed"));
    let saved = read(&node, "cluster-token");
    assert_contains(&saved, &["/127.0.0.1:6222,127.0.0.1:6223,127.0.0.1:6224/", secret_of(&token)]);
    assert_contains(&sh_fails(&node, &format!("{change} --remove 127.0.0.1:6221")), &["does not list"]);
    assert_contains(&sh_fails(&node, &format!("{change} --add a/b")), &["not an address"]);
}

#[test]
fn as_root_the_token_belongs_to_the_brokers_user() {
    let node = node("");
    let owners = sh(
        &node,
        &format!(
            "mkdir data; chown 1234:1235 data; chmod 644 mast.toml; {INIT} {CORES} > token 2> report
             stat -c '%u:%g %a' cluster-token mast.toml"
        ),
    );
    assert_eq!(owners, "1234:1235 600\n0:0 644\n");
}
