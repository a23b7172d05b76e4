//! A command says what it did, and warns if that is probably not what was meant.

use crate::access::pki;
use crate::support::*;
use mast_tests::{Api, Broker, Connect};

#[test]
fn each_change_is_reported_on_standard_error() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    subscribe_and_leave(&broker, "away", "t");
    broker.client("sender").retain("t", "x", 1);
    for (command, sentence) in [
        ("session purge away", "tenant default: dropped 1 message that"),
        ("session purge away", "dropped 0 messages"),
        ("publish t y", "published 1 message to t"),
        ("session delete away", "with 1 subscription and 1 waiting message"),
        ("retained delete t", "deleted the retained message of t"),
        ("user create ann", "created the user ann"),
        ("user enable ann", "nothing changed"),
        ("user set ann --groups a", "updated the user ann"),
        ("user rotate ann --expires-in 1h", "3600 seconds"),
        ("limit set connections 5 --observe", "the limit connections is 5, and is only observed"),
        ("limit remove connections", "removed the limit"),
        ("stream create s s/#", "created the stream s"),
        ("stream delete s", "with 0 messages"),
        ("group create g g/#", "created the group g"),
        ("group purge g", "dropped 0 messages"),
        ("connector create c url=http://127.0.0.1:1 topics=c enabled=false", "created the connector c"),
        ("connector disable c", "nothing changed"),
        ("connector purge c", "deleted 0 dead letters"),
        ("connector delete c", "with 0 waiting messages and 0 dead letters"),
        ("ban add --user nobody", "in all tenants, and disconnected 0 clients"),
        ("record stop", "stopped 0 recordings"),
        ("tenant create acme", "created the tenant acme"),
        ("tenant suspend acme", "is suspended"),
        ("tenant delete acme", "in the background"),
    ] {
        let (success, output, errors) = api.command(&Vec::from_iter(command.split(' ')), command);
        assert!(success && errors.contains(sentence) && !output.contains(sentence), "{command}: {errors}");
    }
    assert_eq!(
        api.command(&["user", "delete", "-t", "default", "ann", "--json"], ""),
        (true, "null\n".into(), String::new())
    );
}

#[test]
fn a_users_clients_are_disconnected_on_request_and_when_it_is_deleted() {
    let broker = Broker::start();
    sh(&broker, "for name in ann bob eve; do echo pw | mast user create $name; done");
    let [mut first, mut second, mut bob, mut eve] =
        [("a1", "ann"), ("a2", "ann"), ("b", "bob"), ("e", "eve")]
            .map(|(id, user)| Connect::v5(id).login(user, "pw").open(&broker));
    assert_contains(&sh(&broker, "mast session disconnect --user ann"), &["disconnected 2 clients"]);
    first.expect_end(0x98);
    second.expect_end(0x98);
    assert_contains(&sh(&broker, "mast user delete ann bob --disconnect"), &["deleted 2 of 2 users"]);
    bob.expect_end(0x87);
    eve.ping();
}

#[test]
fn erase_and_revoke_say_what_matched() {
    let broker = Broker::start();
    sh(&broker, "mast tenant create acme; echo pw | mast user create -t acme ann");
    Connect::v5("pump").login("ann", "pw").persistent().open(&broker).retain("state", "x", 1);
    let typo = sh(&broker, "mast erase -t acme --client pmup");
    assert!(typo.contains("Nothing matched") && !typo.contains("unreadable"), "{typo}");
    assert_contains(&sh(&broker, "mast erase --client pump"), &["Nothing matched", "known in acme"]);
    assert_contains(
        &sh(&broker, "mast revoke pump --keep-user"),
        &["no known device matched", "known in acme"],
    );
    let prompt = try_sh(&broker, "echo n | script -qec 'mast erase -t acme --client pump' /dev/null").1;
    assert_contains(
        &prompt,
        &["\"pump\" in the tenant acme, with one session, 1 retained", "nothing was changed"],
    );
    assert_contains(&sh(&broker, "mast revoke -t acme pump"), &["revoked pump and its user ann"]);
    assert_contains(&sh(&broker, "mast erase -t acme --client pump"), &["Erased", "one session, 1 retained"]);
}

#[test]
fn a_list_that_only_denies_draws_a_warning() {
    let broker = Broker::start();
    broker.write("rules.json", r#"{"rules":[{"effect":"deny","topics":["firmware/#"]}]}"#);
    broker.write(
        "rules.toml",
        "[[rule]]\nname = 'r'\neffect = 'deny'\naction = 'all'\ntopics = ['firmware/#']\n",
    );
    for command in [
        "mast rule set -t default rules.json",
        "mkdir -p files/tenants; cp rules.toml files/tenants/new.toml; mast apply -f files",
        "mast config check -c rules.toml",
    ] {
        assert_contains(&sh(&broker, command), &["every topic is denied"]);
    }
    assert_contains(&sh(&broker, "mast rule list -t default"), &["is denied by default"]);
    broker.write("rules.json", r#"{"rules":[{"effect":"allow","users":[]}]}"#);
    let output = sh(&broker, "mast rule set -t default rules.json");
    assert!(
        output.contains("users is empty, which matches all") && !output.contains("every topic is denied"),
        "{output}"
    );
}

#[test]
fn applying_a_ban_neither_shortens_nor_lifts_a_lockout() {
    let broker = Broker::start();
    sh(
        &broker,
        "mkdir -p files/tenants; mast tenant create acme; mast revoke -t acme d --keep-user; mast tenant suspend acme",
    );
    let before = sh(&broker, "mast ban list");
    for year in [2099, 2001] {
        let ban = |client| format!("[[ban]]\nclient_id = '{client}'\nuntil = '{year}-01-01T00:00:00Z'\n");
        broker.write("files/tenants/acme.toml", &(ban("d") + &ban("*")));
        sh(&broker, "mast apply -f files --prune");
        assert_eq!(sh(&broker, "mast ban list"), before);
    }
}

#[test]
fn apply_takes_named_bans_and_der_certificates() {
    let broker =
        pki::start("mkdir -p files/tenants; openssl x509 -in ca.pem -outform der -out files/ca.der", "");
    broker.write(
        "files/tenants/acme.toml",
        "[ban.stolen]\nclient_id = 'd'\n[identity.ca]\nca = { file = 'ca.der' }\nusername_from = 'cn'\n",
    );
    assert_contains(&sh(&broker, "mast apply -f files --trust-references"), &["3 created"]);
    assert_contains(&sh(&broker, "mast apply -f files --trust-references"), &["No changes"]);
}

#[test]
fn a_user_table_may_have_notes_but_no_hash_as_a_password() {
    let broker = Broker::start();
    let import = |csv: &str| {
        broker.write("users.csv", csv);
        try_sh(&broker, "mast user import users.csv")
    };
    for hash in ["$2b$04$", "$7$101$", "pbkdf2_sha256$1$"].map(|scheme| format!("{scheme}{}", "a".repeat(53)))
    {
        let (success, output) = import(&format!("username,password\nann,{hash}\n"));
        assert!(
            !success && output.contains("row 2: the password is a hash") && output.contains("`hash`"),
            "{output}"
        );
    }
    for column in ["salt", "disabled", "enabeld", "expires"] {
        assert_contains(
            &import(&format!("name,password,{column}\nann,pw,1\n")).1,
            &["column 3", "nothing was imported"],
        );
    }
    assert_contains(&import("name,password,notes\nann,pw,\"open\nbob,pw,x\n").1, &["check its quotes"]);
    assert_contains(&import("name,password,state\nann,pw,Disabled\n").1, &["name it enabled"]);
    assert_contains(&import(&format!("name,password\nhex,{}\n", "ab".repeat(32))).1, &["hexadecimal digest"]);
    let (_, output) = import("id,name,password,Notes,enabled\n1,ann,pw,\"two\nlines\",t\n2,bob,pw,,f\n");
    assert_contains(&output, &["imported 2 users; ignored columns: id,notes"]);
    assert_eq!([login(&broker, "ann", "pw"), login(&broker, "bob", "pw")], [0, 0x86]);
}

#[test]
fn doctor_reports_a_missing_backup_directory() {
    let broker = Broker::prepared();
    broker.configure("[backup]\ndir = '{dir}/absent'");
    assert_contains(
        &try_sh(&broker, "mast doctor -c mast.toml --data-dir data").1,
        &["backup.dir", "is not a directory"],
    );
}

#[test]
fn as_root_offline_commands_leave_the_files_to_the_directorys_owner() {
    let mut broker = Broker::start();
    broker.client("sender").retain("t", "x", 1);
    broker.terminate();
    let script = format!(
        "mkdir service; cp -r {} service/old; mkdir service/empty; chown -R 65534:65534 service
         touch outside service/old/of-root; ln -s \"$PWD/outside\" service/empty/link
         mast backup copy --data-dir service/old
         mast restore copy --data-dir service/empty; mast restore copy --data-dir service/new/data
         mast restore copy --force --data-dir service/old; mast salvage --data-dir service/old --to salvaged",
        broker.data_dir().display()
    );
    sh(&broker, &script);
    assert_eq!(
        sh(&broker, "find outside service salvaged -uid 0 ! -type l"),
        "outside\nservice/old/of-root\n"
    );
}

#[test]
fn a_change_that_something_else_overrides_draws_a_warning() {
    let broker = start_after("mast passwd -c -b users bob pw", "[auth]\npassword_file = '{dir}/users'");
    for (command, warning) in [
        ("echo other | mast user create bob", "a password file has a user bob"),
        ("mast user disable bob", "a password file has a user bob"),
        (r#"echo '{"rules":[{"effect":"allow"}]}' | mast rule set -"#, "overrides the tenants' rules"),
        ("mast rule list -t default", "the node has rules"),
        ("mast connector create c url=http://127.0.0.1:1 enabled=false topics=$SYS-alarms", "single quotes"),
    ] {
        assert_contains(&sh(&broker, command), &[warning]);
    }
}

#[test]
fn the_log_names_the_admin_port_that_the_system_chose() {
    let mut broker = Broker::prepared();
    let ip = broker.admin().ip();
    broker.env("MAST__ADMIN__BIND", &format!("{ip}:0"));
    broker.configure("");
    broker.spawn();
    broker.until("the console's address", || broker.log().contains(&format!("http://{ip}:")));
    assert!(!broker.log().contains(&format!("{ip}:0")), "{}", broker.log());
}

#[test]
fn a_list_of_waiting_messages_says_where_it_ends() {
    let broker = Broker::start();
    subscribe_and_leave(&broker, "away", "t");
    sh(&broker, "mast group create g t; mast publish t first");
    let commands = ["mast session queue away", "mast group peek g"];
    for command in commands {
        assert!(!sh(&broker, command).contains("the list ends"), "{command}");
    }
    publish_many(&mut broker.client("sender"), 100, |_, id| publish("t", id, "x"));
    for command in commands {
        assert_contains(&sh(&broker, command), &["the list ends after", "of 101 messages"]);
    }
}

#[test]
fn a_terminal_gets_a_sentence_about_a_change_and_a_pipe_gets_the_fields() {
    let broker = Broker::start();
    broker.write("rules.json", r#"{"rules":[{"effect":"allow","topics":["a/#"]}]}"#);
    let in_terminal =
        |command: &str| sh(&broker, &format!("script -qec 'mast {command}' /dev/null </dev/null"));
    for command in [
        "tenant create acme",
        "rule set -t acme rules.json",
        "connector create -t acme c url=http://127.0.0.1:1 topics=c enabled=false",
    ] {
        let output = in_terminal(command);
        assert!(!output.is_empty() && output.lines().all(|line| line.starts_with("mast: ")), "{output}");
    }
    assert_contains(&in_terminal("enrollment create -t acme kit"), &["code: "]);
    let fields = sh(&broker, "mast revoke -t acme pump --keep-user 2>errors");
    assert!(fields.contains("bans: revoked-") && !fields.contains("no user was banned"), "{fields}");
    assert_contains(&sh(&broker, "cat errors"), &["mast: warning: no user was banned"]);
}

#[test]
fn a_refused_login_names_its_denied_will() {
    let broker = Broker::start();
    broker.write("rules.json", r#"{"rules":[{"effect":"allow","topics":["a/#"]}]}"#);
    sh(&broker, "mast rule set -t default rules.json");
    Connect::v5("pump").will("b", "gone", 0, false).expect_refusal(&broker, 0x87);
    let refused = || sh(&broker, "mast logins refused");
    broker.until("the refusal", || refused().contains("pump"));
    let list = refused();
    assert!(list.contains("the topic of its will") && !list.contains("another user"), "{list}");
}
