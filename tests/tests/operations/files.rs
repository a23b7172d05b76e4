//! Configuration and access files in the encodings that editors use, and values in their common spellings.

use crate::support::{JWT_SECRET, assert_contains, jwt, login, sh, start_after, try_sh};
use mast_tests::{Broker, Connect};
use serde_json::json;

fn variants(text: &str) -> [Vec<u8>; 5] {
    let windows = format!("\u{FEFF}{}", text.replace('\n', "\r\n"));
    [
        windows.clone().into_bytes(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.replace('\n', "\r").into_bytes(),
        [b"# caf\xE9\n", text.as_bytes()].concat(),
    ]
}

#[test]
fn configuration_passwords_and_acl_read_the_same_in_every_encoding() {
    let mut broker = start_after(
        "mosquitto_passwd -c -b users ann pw; printf 'user ann\\ntopic a\\n' > acl",
        "[auth]\npassword_file = '{dir}/users'\nacl_file = '{dir}/acl'",
    );
    for name in ["users", "acl", "mast.toml"] {
        let path = broker.dir().join(name);
        for bytes in variants(&std::fs::read_to_string(&path).expect("read")) {
            std::fs::write(&path, bytes).expect("write");
            broker.crash();
            let mut client = Connect::v5("c").login("ann", "pw").open(&broker);
            assert_eq!([client.subscribe("a", 1), client.subscribe("b", 1)], [1, 0x87], "{name}");
        }
    }
    let (success, output) =
        try_sh(&broker, r"printf 'user ann\ntopic caf\xe9\n' > acl; mast config check -c mast.toml");
    assert!(!success);
    assert_contains(&output, &["acl: line 2", "UTF-8"]);
}

#[test]
fn a_jwt_secret_with_a_bom_or_extra_newline_works_raw_or_cleaned_and_is_reported() {
    let mut broker = Broker::prepared();
    broker.configure("[jwt]\nsecret_file = '{dir}/secret'\nalgorithms = ['HS256']\naudience = ['*']");
    let [bom, utf16, ..] = variants(JWT_SECRET);
    for file in [bom, utf16, format!("{JWT_SECRET}\n\n").into_bytes()] {
        std::fs::write(broker.dir().join("secret"), &file).expect("write");
        broker.crash();
        for secret in [JWT_SECRET.as_bytes(), file.strip_suffix(b"\n").unwrap_or(&file)] {
            assert_eq!(login(&broker, "ann", &jwt(secret, &json!({}))), 0);
        }
    }
    assert_eq!(broker.log().matches("the JWT secret has a byte order mark").count(), 3);
}

#[test]
fn repeated_users_and_plain_text_lines_load_as_in_mosquitto_with_warnings() {
    let broker = start_after(
        "for f in a b; do mosquitto_passwd -c -b $f ann $f; done; cat a b > users; echo bob:plain >> users",
        "[auth]\npassword_file = '{dir}/users'",
    );
    assert_contains(&broker.log(), &["users:2", "earlier line", "users:3", "plain text", "mast passwd"]);
    assert_eq!(
        [login(&broker, "ann", "a"), login(&broker, "ann", "b"), login(&broker, "bob", "plain")],
        [0x86, 0, 0x86]
    );
    broker.add_user("bob", "new");
    assert!(broker.reload());
    assert_eq!(login(&broker, "bob", "new"), 0);
}

#[test]
fn configuration_accepts_common_spellings_of_log_levels_sizes_durations_and_dates() {
    let broker = Broker::with(
        "[node]\nlog_level = 'INFO'\n[mqtt]\nmax_packet_size = '2Mi'\nkeep_alive_max = '1h30m'\n\
         [[ban]]\nclient_id = 'a'\nuntil = 2999-01-31T12:00:00Z\n[[ban]]\nclient_id = 'b'\nuntil = 2020-01-31 00:00:00+01:00\n\
         [listener.main]\nbind = '{ip}:1883'\n[listener.local]\nbind = 'localhost:0'",
    );
    let client = Connect::v5("b").keep_alive(0).open(&broker);
    let props = client.connack().props();
    assert_eq!((props.maximum_packet_size(), props.server_keep_alive()), (Some(2 << 20), Some(5400)));
    Connect::v5("a").expect_refusal(&broker, 0x8A);
    assert_contains(&broker.log(), &["127.0.0.1:"]);
}

#[test]
fn a_tilde_in_a_path_expands_to_the_home_directory() {
    let mut broker = Broker::prepared();
    broker.env("HOME", &broker.dir().display().to_string());
    broker.add_user("ann", "pw");
    broker.configure("[auth]\npassword_file = '~/users'");
    broker.launch();
    assert_eq!(login(&broker, "ann", "pw"), 0);
    // A file in a directory that is really named `~` is still found.
    sh(&broker, "mkdir '~'; mv users '~'; mast config check -c mast.toml");
}

#[test]
fn an_environment_variable_with_too_few_underscores_is_reported() {
    let broker = Broker::prepared();
    for name in ["MAST_AUTH__PASSWORD_FILE", "MAST_AUTH_PASSWORD_FILE"] {
        let output = sh(&broker, &format!("{name}=users mast config check"));
        assert_contains(&output, &[name, "MAST__AUTH__PASSWORD_FILE"]);
        assert!(!output.contains("MAST_ADMIN"), "{output}");
    }
}

#[test]
fn acl_patterns_apply_to_ids_with_a_slash_but_not_with_a_wildcard() {
    for (pattern, id, code) in [("dev/%c/#", "a/b", 1), ("#", "a+b", 0x87), ("#", "ab", 1)] {
        let broker = start_after(
            &format!("echo 'pattern readwrite {pattern}' > acl"),
            "[auth]\nacl_file = '{dir}/acl'",
        );
        assert_eq!(broker.client(id).subscribe("dev/a/b/state", 1), code, "{id}");
    }
}
