//! Tests of parsing authorization rules from the configuration.

use std::path::Path;

use crate::{Config, ConfigErrors, Place, Sources};

fn check(text: &str) -> Result<Config, ConfigErrors> {
    let place = Place { is_root: true, ..Place::default() };
    let sources = Sources { place, ..Sources::default() };
    sources.check(Some((Path::new("mast.toml"), text))).map(|(config, _)| config)
}

fn load(text: &str) -> Config {
    check(text).unwrap_or_else(|e| panic!("{e}"))
}

fn errors(text: &str) -> String {
    check(text).err().map(|e| e.to_string()).unwrap_or_default()
}

#[test]
fn rules_keep_their_file_order_and_record_their_origin() {
    let mut text = "[[rule]]\neffect = \"deny\"\nname = \"ops\"\ntopics = [\"ops/#\"]\n".to_owned();
    for n in 0..11 {
        text += &format!("[[tenant.acme.rule]]\ntopics = [\"t{n}/%c\"]\neffect = \"allow\"\nqos = [0, 1]\n");
    }
    let config = load(&text);
    assert!(config.tenants.contains(&"acme".to_owned()), "defining rules for a tenant creates it");
    let node = config.rules.node.expect("rules of the node");
    assert_eq!((&*node.rules()[0].name, &*node.rules()[0].origin), ("ops", "mast.toml:2, rule.1"));
    let own = &config.rules.tenants["acme"];
    let topics: Vec<_> = own.rules().iter().map(|r| r.topics[0].to_string()).collect();
    assert_eq!(topics, (0..11).map(|n| format!("t{n}/%c")).collect::<Vec<_>>());
    assert_eq!(&*own.rules()[10].name, "11");
    assert_eq!(&*own.rules()[0].origin, "mast.toml:7, tenant.acme.rule.1");
    assert!(config.rules.tenants.len() == 1);
    assert_eq!(load("").rules, crate::RuleLists::default());
}

#[test]
fn every_rule_error_gives_its_location_and_a_hint() {
    let rule = |keys: &str| errors(&format!("[[rule]]\neffect = \"deny\"\n{keys}\n"));
    for (keys, location, words) in [
        ("topics = [\"a/%x\"]", "mast.toml:3: `rule.1.topics`", "\"%x\" is not a placeholder"),
        ("topics = [\"a/#/b\"]", "`rule.1.topics`", "is not a valid topic filter"),
        ("topics = [\"\"]", "`rule.1.topics`", "is not a valid topic filter"),
        ("topics = [\"$share/g\"]", "`rule.1.topics`", "a filter must follow the group"),
        ("users = [\"%\"]", "`rule.1.users`", "%%"),
        ("client_ids = [\"${\"]", "`rule.1.client_ids`", "${name}"),
        ("sources = [\"10.0.0.1/8\"]", "`rule.1.sources`", "10.0.0.0/8"),
        ("attributes = [\"site\"]", "`rule.1.attributes`", "name=value"),
        ("tenants = [\"a/b\"]", "`rule.1.tenants`", "a tenant's name"),
        ("qos = [3]", "`rule.1.qos`", "a QoS from 0 to 2"),
        ("qos = 1\naction = \"receive\"", "`rule.1.qos`", "not of deliveries"),
        ("retain = true", "`rule.1.retain`", "action = \"publish\""),
        ("action = \"read\"", "`rule.1.action`", "\"publish\", \"subscribe\""),
        ("topic = \"a\"", "unknown key `rule.1.topic`", "did you mean `rule.1.topics`"),
        ("[[rule]]\neffect = \"allow\"\nname = \"1\"", "`rule.2.name`", "an earlier rule"),
    ] {
        let error = rule(keys);
        assert!(error.contains(location) && error.contains(words), "{keys}: {error}");
    }
    assert!(errors("[[rule]]\ntopics = [\"a\"]\n").contains("`rule.1.effect`: is required"));
    assert!(errors("[rule.first]\neffect = \"deny\"\n").contains("written as [[rule]]"));
    assert!(errors("[tenant.a]\nrule = 5\n").contains("`tenant.a.rule` is a section"));
    let tenants = "[[tenant.acme.rule]]\neffect = \"deny\"\ntenants = [\"acme\"]\n";
    assert!(errors(tenants).contains("remove this key"), "{}", errors(tenants));
}

#[test]
fn rules_come_from_the_environment_too() {
    let variables = [
        ("MAST__RULE__1__EFFECT".to_owned(), "allow".to_owned()),
        ("MAST__RULE__1__QOS".to_owned(), "0,2".to_owned()),
        ("MAST__TENANT__ACME__RULE__2__EFFECT".to_owned(), "deny".to_owned()),
    ];
    let place = Place { is_root: true, variables: variables.into() };
    let config = Sources { place, ..Sources::default() }.load().unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(config.rules.node.map(|l| l.rules().len()), Some(1));
    assert_eq!(
        &*config.rules.tenants["acme"].rules()[0].origin,
        "env MAST__TENANT__ACME__RULE__2__EFFECT, tenant.acme.rule.2"
    );
}

#[test]
fn a_deny_rule_or_ban_that_would_block_nobody_is_an_error() {
    for (section, key, value, cause) in [
        ("[[rule]]\neffect = 'deny'", "users", "['eve ']", "space"),
        ("[[rule]]\neffect = 'deny'", "groups", "'a, b'", "one name"),
        ("[[tenant.a.rule]]\neffect = 'deny'", "topics", "['a, b']", "one topic"),
        ("[[rule]]\neffect = 'deny'", "attributes", "['site = berlin']", "space"),
        ("[[ban]]", "user", "'a,b'", "one name"),
        ("[[ban]]", "client_id", "\"a\\u200B\"", "U+200B"),
    ] {
        let found = errors(&format!("{section}\n{key} = {value}"));
        assert!(found.contains(key) && found.contains(cause), "{value}: {found}");
    }
    assert_eq!(errors("[[rule]]\neffect = 'deny'\nusers = ['CN=a, O=b', 'a b', '']\ntopics = ['a,b']"), "");
    assert_eq!(errors("[[rule]]\neffect = 'allow'\nusers = ['Doe, Jo']"), "");
}
