//! A line in an access file means what it appears to mean, or is an error that names it.

use crate::import::cases::IMPORT;
use crate::support::{assert_contains, login, sh, try_sh};
use mast_tests::mosquitto::Mosquitto;
use mast_tests::{Broker, Connect};

/// The password `secret`.
pub const HASH: &str = "$7$101$AQIDBAUGBwgJCgsM$ElKF/yT2lAwrOIqDbqwyDkdEWWjEv9xNCPp7zaw7NgKePlIs4CqOpY89+U/jSu9Z0ymojy1xkdWS2VfMzvRKZw==";

const MISLEADING_RULES: &[(&str, &str)] = &[
    ("topic deny\u{A0}secret/#", "U+00A0"),
    ("topic deny \u{A0}secret/#", "U+00A0"),
    ("pattern deny\u{3000}secret/#", "U+3000"),
    ("topic deny secret\u{202F}", "U+202F"),
    ("topic deny sec\u{200B}ret/#", "U+200B"),
    ("topic deny sec\u{AD}ret/#", "U+00AD"),
    ("topic deny \u{FEFF}secret/#", "U+FEFF"),
    ("topic deny secret\0", "U+0000"),
    ("topic deny a\tb", "U+0009"),
    ("user ann\u{200E}", "U+200E"),
    ("user ren\u{E9}\u{200D}", "U+200D"),
    ("user \u{3164}ann", "U+3164"),
    ("# note\u{2028}topic deny secret/#", "U+2028"),
    ("user ann # boss", "comment"),
    ("user ann\t#boss", "comment"),
    ("topic deny secret/# # old", "comment"),
    ("topic deny secret // old", "comment"),
    ("topic deny secret ; old", "comment"),
    ("topic deny secret; old", "comment"),
    ("topic deny secret// old", "comment"),
    ("topic deny secret;", "comment"),
    ("topic deny secret -- old", "comment"),
    ("topic deny secret /* old */", "comment"),
    ("user \"ann\"", "quotes"),
    ("topic deny \u{201C}a b\u{201D}", "quotes"),
    ("topic deny", "access type"),
    ("topic DENY", "access type"),
    ("topic deny:secret/#", "access type"),
    ("topic read deny secret/#", "access type"),
    ("topic Deny secret/#", "access type"),
    ("topic deyn secret/#", "access type"),
    ("topic deny secret/\u{FF03}", "wildcard"),
];

fn misleading_users() -> [(String, &'static str); 6] {
    [
        (format!("ann\u{A0}:{HASH}"), "U+00A0"),
        (format!("an\u{200B}n:{HASH}"), "U+200B"),
        (format!("ann:\u{2060}{HASH}"), "U+2060"),
        (format!(";ann:{HASH}"), "comment"),
        (format!("// ann:{HASH}"), "comment"),
        (format!("ann:{HASH} # boss"), "$7$"),
    ]
}

#[track_caller]
fn assert_line(output: &str, place: &str, cause: &str) {
    assert!(
        output.lines().any(|line| line.contains(place) && line.contains(cause)),
        "{place} {cause}: {output}"
    );
}

#[test]
fn an_acl_line_that_would_not_do_what_it_appears_to_fails_the_config_check() {
    let broker = Broker::prepared();
    broker.configure("[auth]\nacl_file = '{dir}/acl'");
    for (line, cause) in MISLEADING_RULES {
        broker.write("acl", &format!("topic #\n{line}\n"));
        assert_line(&try_sh(&broker, "mast config check -c mast.toml").1, "acl:2: ", cause);
    }
}

#[test]
fn a_password_file_line_that_would_not_do_what_it_appears_to_fails_the_config_check() {
    let broker = Broker::prepared();
    broker.configure("[auth]\npassword_file = '{dir}/users'");
    for (line, cause) in misleading_users() {
        broker.write("users", &format!("ann:{HASH}\n{line}\n"));
        assert_line(&sh(&broker, "! mast config check -c mast.toml"), "users:2: ", cause);
    }
    assert_contains(&sh(&broker, "! mast passwd -b new 'a\u{200B}' pw"), &["U+200B"]);
}

#[test]
fn indentation_spaces_and_non_latin_text_in_access_files_keep_their_meaning() {
    let mut broker = Broker::prepared();
    let topics = ["居間\u{3000}1", "\u{2764}\u{FE0F}", "خانه\u{200C}ها", "a b", "deny", "denylist/a"];
    let grants: String = topics.iter().map(|topic| format!("topic read {topic}\n")).collect();
    broker.write(
        "acl",
        &format!("\u{A0}# note\n\u{200B}\nuser no#1\n\u{A0} topic read a/#\n{grants}topic read b/*\n"),
    );
    broker.write("users", &format!("no#1 : {HASH}\n\u{200B}#bob:{HASH}\ncy\t:{HASH}\n"));
    broker.configure("[auth]\npassword_file = '{dir}/users'\nacl_file = '{dir}/acl'");
    sh(&broker, "mast passwd -D users cy");
    broker.launch();
    let mut client = Connect::v5("c").login("no#1", "secret").open(&broker);
    assert_eq!(topics.map(|topic| client.subscribe(topic, 1)), [1; 6]);
    assert_eq!([client.subscribe("a/b", 1), client.subscribe("b/c", 1)], [1, 0x87]);
    assert_eq!([login(&broker, "\u{200B}#bob", "secret"), login(&broker, "cy", "secret")], [0x86; 2]);
    assert_line(&broker.log(), "line 11", "literally");
}

#[test]
fn the_import_names_every_misleading_line_and_writes_nothing() {
    let broker = Broker::prepared();
    sh(&broker, "mkdir case");
    let conf = "listener 1883 127.0.0.1\nacl_file acl\npassword_file users\nmax_connections 1\u{202F}000\n";
    broker.write("case/mosquitto.conf", conf);
    broker.write("case/acl", &MISLEADING_RULES.iter().flat_map(|(line, _)| [line, "\n"]).collect::<String>());
    broker.write("case/users", &misleading_users().map(|(line, _)| line).join("\n"));
    let report = sh(&broker, &format!("cd case; {IMPORT} || test ! -e ../out"));
    for (number, (_, cause)) in (1..).zip(MISLEADING_RULES) {
        assert_line(&report, &format!("acl:{number}: "), cause);
    }
    for (number, (_, cause)) in (1..).zip(misleading_users()) {
        assert_line(&report, &format!("users:{number}: "), cause);
    }
    assert_line(&report, "mosquitto.conf:4: ", "U+202F");
}

#[test]
fn the_import_reports_every_ignored_entry_of_a_dynamic_security_file() {
    let broker = Broker::prepared();
    sh(&broker, "mkdir case");
    let plugin = Mosquitto::dynamic_security();
    let conf =
        format!("listener 1883 127.0.0.1\nplugin {}\nplugin_opt_config_file d.json\n", plugin.display());
    broker.write("case/mosquitto.conf", &conf);
    let lines = [
        r#"{"clients": [{"username": "ann","#,
        r#""Disabled": true,"#,
        r#""client_id": "a","#,
        r#""expires": 1,"#,
        r#""roles": [{"rolename": "restricted"}]}],"#,
        "\"roles\": [{\"rolename\": \"r\", \"acls\": [{\"acltype\": \"publishClientSend\", \"topic\": \"a\u{A0}\"}]}]}",
    ];
    broker.write("case/d.json", &lines.join("\n"));
    let report = sh(&broker, &format!("cd case; {IMPORT} || test ! -e ../out"));
    for (number, cause) in (2..).zip(["\"disabled\"", "\"clientid\"", "ignored", "not defined", "U+00A0"]) {
        assert_line(&report, &format!("d.json:{number}: "), cause);
    }
}
