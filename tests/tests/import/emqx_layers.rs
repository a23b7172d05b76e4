//! `mast import emqx`: variables, the files in `etc`, their order, and their conflicts with the export.

use super::emqx::{accepts, assert_decisions, import, import_and_start, prepare, user};
use super::emqx_versions::{BUILT_IN, export};
use crate::support::{assert_contains, sh};
use mast_tests::{Broker, Connect};

const OLD_ACL: &str = r#"{allow, all, all, ["kept", "withdrawn"]}. {deny, all}."#;
const NEW_ACL: &str = r#"{allow, all, all, ["kept"]}. {deny, all}."#;
const FILE_SOURCE: &str = r#"authorization.sources = [{type = file, path = "etc/acl.conf"}]"#;

/// An export of a dashboard in which `acl` was saved.
fn export_acl(broker: &Broker, acl: &str) {
    let source = format!("{{type = file, enable = true, rules = \"\"\"{acl}\"\"\"}}");
    export(broker, "5.8.9", &format!("{BUILT_IN}authorization.sources = [{source}]"));
}

/// An installation with the user `ann`, whose bootstrap file is in the broker's directory.
fn with_user(settings: &str) -> Broker {
    let broker = prepare(settings, r#"{allow, all, all, ["a"]}."#);
    broker.write("auth-built-in-db-bootstrap.csv", "user_id,password\nann,ann-pw\n");
    broker
}

#[track_caller]
fn assert_needs_password(broker: &Broker) {
    assert!(!accepts(broker, Connect::v5("anonymous")));
    assert!(!accepts(broker, Connect::v5("guess").login("ann", "wrong")));
    assert!(accepts(broker, user("ann", "c")));
}

#[test]
fn variables_are_read_in_each_form_and_override_the_files() {
    for variables in [
        "EMQX_AUTHENTICATION__1__MECHANISM=password_based
         EMQX_AUTHENTICATION__1__BACKEND=built_in_database
         EMQX_AUTHORIZATION__NO_MATCH=deny",
        r#"# A comment
           TZ=UTC
           export EMQX_AUTHENTICATION='[{mechanism = password_based, backend = "built_in_database"}]'
           export EMQX_AUTHORIZATION__NO_MATCH="deny" # another"#,
        r#"environment:
             - EMQX_NAME=emqx
             - "EMQX_AUTHENTICATION__1__MECHANISM=password_based"
             - EMQX_AUTHENTICATION__1__BACKEND="built_in_database"
             - EMQX_AUTHORIZATION__NO_MATCH=deny"#,
        r#"EMQX_AUTHENTICATION__1__BACKEND: built_in_database
           EMQX_AUTHENTICATION__1: '{mechanism = password_based}'
           EMQX_AUTHORIZATION__NO_MATCH: "deny""#,
        "environment:
           EMQX_AUTHENTICATION: | # A comment
             [{mechanism = password_based

               backend = built_in_database}]
           EMQX_AUTHORIZATION__NO_MATCH: >-
             deny",
        "environment:
           - >-
             EMQX_AUTHENTICATION=[{mechanism =
             password_based, backend = built_in_database}]
           - EMQX_AUTHORIZATION__NO_MATCH=deny",
    ] {
        let mut broker = with_user("authorization.no_match = allow");
        broker.write("env", variables);
        import_and_start(&mut broker, "env --etc .", 0);
        assert_needs_password(&broker);
        assert_decisions(&broker, "ann c publish 1 a allow\n ann c publish 1 b deny");
    }
}

#[test]
fn variables_restrict_listeners() {
    for variable in [
        r#"EMQX_LISTENERS__TCP__DEFAULT__ACCESS_RULES=["deny all"]"#,
        "EMQX_LISTENERS__TCP__DEFAULT__ENABLE_AUTHN=quick_deny_anonymous",
        "EMQX_AUTHENTICATION_1_BACKEND=built_in_database",
    ] {
        let mut broker = prepare("", "{allow, all}.");
        broker.write("env", variable);
        import_and_start(&mut broker, "env --etc .", 3);
        assert!(!accepts(&broker, Connect::v5("c")), "{variable}");
    }
}

#[test]
fn variables_that_cannot_be_read_fail_the_import() {
    let broker = prepare("", "{allow, all}.");
    for (text, cause) in [
        ("EMQX_AUTHENTICATION__1__SECRET=${SECRET}", "substitutions"),
        ("EMQX_AUTHENTICATION__1__SECRET: '$SECRET'", "substitutions"),
        ("- EMQX_AUTHENTICATION__1__SECRET", "expected NAME=VALUE"),
        ("EMQX_AUTHENTICATION: *anchor", "on the line of its name"),
        ("EMQX_AUTHENTICATION: >\n  [{secret = ${SECRET}}]", "substitutions"),
        ("EMQX_NAME: |\n  a\n  b", "ambiguous"),
        ("EMQX_NAME: >\n    a\n  EMQX_AUTHORIZATION__NO_MATCH: deny", "indented as far"),
        ("EMQX_AUTHENTICATION='[\n{mechanism = jwt}]'", "must be complete"),
        ("EMQX_AUTHENTICATION__2__MECHANISM=jwt", "earlier elements are missing"),
        ("EMQX_AUTHENTICATION__ENABLE=false", "EMQX ignores it"),
        ("EMQX_AUTHENTICATION__1__ENABLED=false", "EMQX ignores it"),
        ("EMQX_NAME=a EMQX_AUTHORIZATION__NO_MATCH=deny", "one variable on a line"),
        ("mqtt.max_inflight = 1\nEMQX_AUTHORIZATION__NO_MATCH=deny", "a file of their own"),
        (
            "services:\n  emqx:\n    environment:\n      - EMQX_AUTHORIZATION__NO_MATCH=deny",
            "a file of their own",
        ),
        (r#"{"Env": ["EMQX_AUTHORIZATION__NO_MATCH=deny"]}"#, "a file of their own"),
    ] {
        broker.write("env", text);
        assert_contains(&import(&broker, "emqx.conf env --etc .", 1), &["Errors\n  env:1", cause]);
    }
}

#[test]
fn base_hocon_is_found_and_has_the_lowest_precedence() {
    for arguments in ["--etc .", "--acl acl.conf own.tar.gz"] {
        let mut broker = with_user("authorization.no_match = deny");
        export(&broker, "5.8.9", "");
        broker.write("base.hocon", &format!("{BUILT_IN}authorization.no_match = allow"));
        import_and_start(&mut broker, arguments, 0);
        assert_needs_password(&broker);
        assert_decisions(&broker, "ann c publish 1 a allow\n ann c publish 1 b deny");
    }
}

#[test]
fn emqx_conf_is_found_in_etc() {
    let broker = prepare(r#"listeners.tcp.default.access_rules = ["deny all"]"#, "");
    assert_contains(&import(&broker, "default.tar.gz --etc .", 3), &["`access_rules` is not converted"]);
}

#[test]
fn an_etc_directory_that_cannot_be_read_fails_the_import() {
    let broker = prepare("", "{allow, all}.");
    for (script, cause) in [
        ("true", "copy: cannot be read"),
        ("mkdir copy; ln -s absent copy/base.hocon", "base.hocon: cannot be read"),
        (r#"rm copy/base.hocon; echo 'include "login.conf"' > copy/base.hocon"#, "login.conf: No such file"),
    ] {
        sh(&broker, script);
        assert_contains(&import(&broker, "emqx.conf --acl acl.conf --etc copy", 1), &[cause]);
    }
}

#[test]
fn base_hocon_grants_nothing_in_a_version_that_does_not_load_it() {
    let mut broker = prepare("", NEW_ACL);
    export(&broker, "5.8.3", BUILT_IN);
    broker.write("base.hocon", "authorization.sources = []");
    assert_contains(&import_and_start(&mut broker, "base.hocon own.tar.gz --etc .", 3), &["before 5.8.4"]);
    assert_decisions(&broker, "ann c publish 1 kept allow\n ann c publish 1 other deny");
}

#[test]
fn the_override_file_of_5_0_has_the_highest_precedence() {
    let mut broker = with_user(BUILT_IN);
    broker.write("cluster-override.conf", "authorization.no_match = deny");
    broker.write("more.conf", "authorization.no_match = allow");
    import_and_start(&mut broker, "cluster-override.conf more.conf --etc .", 0);
    assert_decisions(&broker, "ann c publish 1 a allow\n ann c publish 1 b deny");
}

#[test]
fn an_acl_that_differs_from_the_export_needs_a_decision() {
    for (settings, variables, in_file, exported) in [
        (FILE_SOURCE, "EMQX_NAME=emqx", OLD_ACL, NEW_ACL),
        (FILE_SOURCE, "EMQX_NAME=emqx", NEW_ACL, OLD_ACL),
        ("", "EMQX_AUTHORIZATION__SOURCES__1__PATH=etc/acl.conf", NEW_ACL, OLD_ACL),
        ("authorization.sources = []", "EMQX_NAME=emqx", OLD_ACL, NEW_ACL),
    ] {
        let mut broker = prepare(settings, in_file);
        export_acl(&broker, exported);
        broker.write("env", variables);
        assert_contains(&import_and_start(&mut broker, "own.tar.gz env --etc .", 3), &["--prefer export"]);
        assert_decisions(&broker, "ann c publish 1 withdrawn deny");
    }
}

#[test]
fn a_preference_or_an_equal_acl_needs_no_decision() {
    let reformatted = format!("% A comment\n{}", NEW_ACL.replace(", ", ",\n"));
    for (in_file, flags, decision) in [
        (OLD_ACL, "--prefer export", "deny"),
        (OLD_ACL, "--prefer files", "allow"),
        (reformatted.as_str(), "", "deny"),
    ] {
        let mut broker = prepare(FILE_SOURCE, in_file);
        export_acl(&broker, NEW_ACL);
        import_and_start(&mut broker, &format!("own.tar.gz --etc . {flags}"), 0);
        assert_decisions(
            &broker,
            &format!("ann c publish 1 kept allow\n ann c publish 1 withdrawn {decision}"),
        );
    }
}

#[test]
fn a_disputed_no_match_denies() {
    let mut broker = prepare("authorization.no_match = allow", r#"{allow, all, all, ["a"]}."#);
    export(&broker, "5.8.9", &format!("{BUILT_IN}authorization.no_match = deny"));
    assert_contains(&import_and_start(&mut broker, "own.tar.gz --etc .", 3), &["--prefer export"]);
    assert_decisions(&broker, "ann c publish 1 a allow\n ann c publish 1 b deny");
}

#[test]
fn disputed_authentication_closes_the_listeners() {
    for (in_file, exported) in [
        ("authentication = []", ""),
        ("listeners.tcp.default.enable_authn = false", "listeners.tcp.default.enable_authn = true"),
        ("listeners.tcp.default.enable = true", "listeners.tcp.default.enable = false"),
        ("listeners.tcp.default.access_rules = []", r#"listeners.tcp.default.access_rules = ["deny all"]"#),
    ] {
        let mut broker = prepare(in_file, "{allow, all}.");
        export(&broker, "5.8.9", &format!("{BUILT_IN}{exported}"));
        assert_contains(&import_and_start(&mut broker, "own.tar.gz --etc .", 3), &["--prefer export"]);
        assert!(!accepts(&broker, Connect::v5("c")) && !accepts(&broker, user("ann", "d")), "{in_file}");
    }
}

#[test]
fn included_files_are_read_in_place() {
    for line in [r#"include "login.conf""#, r#"include required("/etc/emqx/login.conf")"#] {
        let mut broker = with_user(&format!("authentication = []\n{line}\n"));
        sh(&broker, r#"mkdir more; echo 'include "more/chain.conf"' > login.conf"#);
        broker.write("more/chain.conf", BUILT_IN);
        import_and_start(&mut broker, "--etc . --emqx-version 5.8.9", 0);
        assert_needs_password(&broker);
    }
}

#[test]
fn the_defaults_that_the_dashboard_stores_are_not_a_conflict() {
    let service = r#"mechanism = password_based, backend = http, url = "http://127.0.0.1:9/""#;
    let broker = prepare(&format!("authentication = [{{{service}, headers.X-Key = one}}]"), NEW_ACL);
    for (stored, exit_code) in [
        (r#"pool_size = 8, request_timeout = 5s, ssl {enable = false, depth = 10}"#, 0),
        (r#"headers {x-key = one, content-type = "application/json", keep-alive = "timeout=30"}"#, 0),
        ("headers.x-key = two", 3),
        ("headers.x-tenant = acme", 3),
        ("ssl {enable = true, cacertfile = etc/ca.pem}", 3),
    ] {
        broker.write("cluster.hocon", &format!("authentication = [{{{service}, {stored}}}]"));
        let report = import(&broker, "cluster.hocon emqx.conf --etc .", exit_code);
        assert_eq!(report.contains("disagree"), exit_code == 3, "{report}");
    }
}
