//! `mast import emqx`: the defaults and the matching of `$` topics that depend on EMQX's version.

use super::emqx::{accepts, assert_decisions, import, import_and_start, prepare, user};
use crate::support::{assert_contains, sh};
use mast_tests::Broker;

pub const BUILT_IN: &str = "authentication = [{mechanism = password_based, backend = built_in_database}]\n";

/// Writes own.tar.gz, an export with the fixture's users. `settings` are those of the dashboard.
pub fn export(broker: &Broker, version: &str, settings: &str) {
    sh(broker, "rm -rf emqx-export; tar xzf default.tar.gz; rm emqx-export/mnesia/emqx_{acl,banned*}");
    broker.write("emqx-export/META.hocon", &format!("version = \"{version}\"\n"));
    broker.write("emqx-export/cluster.hocon", settings);
    sh(broker, "tar czf own.tar.gz emqx-export");
}

/// Starts the import of an installation whose emqx.conf has `settings`.
fn start(version: &str, settings: &str, acl: &str) -> Broker {
    let mut broker = prepare(settings, acl);
    export(&broker, version, BUILT_IN);
    import_and_start(&mut broker, "own.tar.gz --etc .", 0);
    broker
}

#[test]
fn the_default_of_no_match_follows_the_version() {
    for (version, decision) in [("6.0.0", "deny"), ("6.2.2", "deny"), ("5.10.4", "allow")] {
        let broker = start(version, "", r#"{allow, all, all, ["a"]}."#);
        assert_decisions(&broker, &format!("ann c publish 1 a allow\n ann c publish 1 b {decision}"));
    }
}

#[test]
fn without_a_version_the_strictest_reading_applies() {
    let acl = r##"{deny, {client, "d"}, subscribe, ["#"]}. {allow, all, all, ["a", "$SYS/a"]}."##;
    let mut broker = prepare(BUILT_IN, acl);
    broker.write("users.csv", "user_id,password\nann,ann-pw\n");
    let report = import_and_start(&mut broker, "--acl acl.conf --users users.csv", 3);
    assert_contains(&report, &["authorization.no_match", "--emqx-version"]);
    assert_decisions(
        &broker,
        "ann c publish   1 a      allow
         ann c publish   1 b      deny
         ann c subscribe 1 $SYS/a allow
         ann d subscribe 1 $SYS/a deny",
    );
}

#[test]
fn an_unknown_version_closes_the_listeners() {
    for version in ["", "5.x", "5.11.0", "7.0.0"] {
        let mut broker = prepare("", "{allow, all}.");
        export(&broker, version, BUILT_IN);
        assert_contains(
            &import_and_start(&mut broker, "own.tar.gz --etc .", 3),
            &["version: every listener"],
        );
        assert!(!accepts(&broker, user("ann", "c")), "{version}");
    }
}

#[test]
fn a_named_version_must_agree_with_the_export() {
    let broker = prepare("", "");
    import(&broker, "emqx.conf default.tar.gz --emqx-version 5.8.9", 0);
    assert_contains(&import(&broker, "emqx.conf default.tar.gz --emqx-version 6.0.0", 1), &["differs from"]);
}

#[test]
fn a_denied_wildcard_covers_dollar_topics_up_to_5_8_1() {
    let acl = r##"{deny, {client, "a"}, subscribe, ["#"]}.
        {deny, {client, "b"}, subscribe, ["+/key"]}.
        {allow, all, subscribe, ["$own/#"]}.
        {allow, all}."##;
    for (version, decision) in [("5.3.2", "deny"), ("5.8.1", "deny"), ("5.8.2", "allow")] {
        assert_decisions(
            &start(version, "", acl),
            &format!(
                "ann a subscribe 1 $SYS/#     {decision}
                 ann b subscribe 1 $SYS/key   {decision}
                 ann b subscribe 1 $own/key   {decision}
                 ann b subscribe 1 $other/key {decision}
                 ann b subscribe 1 $SYS/open  allow
                 ann b subscribe 1 plant/key  deny
                 ann b subscribe 1 plant/open allow"
            ),
        );
    }
}

#[test]
fn allow_all_covers_dollar_topics_only_in_some_versions() {
    let denying = ["5.8.2", "5.8.3", "5.8.8", "5.8.9-rc.1", "5.9.1", "5.10.0"];
    let allowing = ["5.8.1", "5.8.9", "5.9.2", "5.10.1", "6.0.0"];
    for (versions, decision) in [(&denying[..], "deny"), (&allowing[..], "allow")] {
        for version in versions {
            let broker = start(version, "authorization.no_match = deny", "{allow, all}.");
            let table = format!("ann {version} subscribe 1 $SYS/# {decision}\n ann c subscribe 1 # allow");
            assert_decisions(&broker, &table);
        }
    }
}

#[test]
fn a_rule_after_allow_all_can_decide_dollar_topics() {
    let broker = start("5.8.6", "", r#"{allow, all}. {deny, all, subscribe, ["$SYS/key"]}."#);
    assert_decisions(&broker, "ann c subscribe 1 $SYS/key deny\n ann c subscribe 1 $SYS/open allow");
}

#[test]
fn the_security_profile_decides_its_rules() {
    let acl = "{deny, {security_profile, hardened}}. {allow, {security_profile, legacy}}.";
    assert_decisions(&start("6.2.2", "", acl), "ann c publish 1 a allow");

    let mut hardened = prepare("", acl);
    export(&hardened, "6.2.2", BUILT_IN);
    hardened.write("env", "EMQX_SECURITY_PROFILE=hardened\n");
    assert_contains(&import_and_start(&mut hardened, "own.tar.gz env --etc .", 3), &["profile `legacy`"]);
    assert!(!accepts(&hardened, user("ann", "c")));
}

#[test]
fn the_variables_in_etc_override_the_environment_from_version_6_3() {
    let broker = prepare("", "{allow, all}.");
    broker.write("env", "EMQX_SECURITY_PROFILE=legacy\n");
    for (line, version, exit_code) in [
        ("EMQX_SECURITY_PROFILE=hardened", "6.3.0", 3),
        ("EMQX_SECURITY_PROFILE=hardened", "6.2.2", 0),
        (r#"# EMQX_SECURITY_PROFILE="${EMQX_SECURITY_PROFILE:-legacy}""#, "6.3.0", 0),
        (r#"EMQX_SECURITY_PROFILE="${EMQX_SECURITY_PROFILE:-hardened}""#, "6.3.0", 1),
    ] {
        broker.write("emqx.env", line);
        let report = import(&broker, &format!("emqx.conf env --etc . --emqx-version {version}"), exit_code);
        assert_eq!(report.contains("refuses every client"), exit_code == 3, "{report}");
    }
}
