//! Tests of loading and validating a complete configuration.

use std::path::Path;

use super::*;
use crate::kind::Switch;

fn place() -> Place {
    Place { variables: [("HOME".to_owned(), "/home/x".to_owned())].into(), is_root: false }
}

fn load_with(text: &str, env: &[(&str, &str)], port: Option<u16>) -> Result<(Config, Layers), ConfigErrors> {
    let mut sources = Sources { place: place(), port, ..Sources::default() };
    sources.place.variables.extend(env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())));
    sources.check(Some((Path::new("mast.toml"), text)))
}

fn load(text: &str) -> Config {
    load_with(text, &[], None).map(|(c, _)| c).unwrap_or_else(|e| panic!("{e}"))
}

fn errors(text: &str) -> String {
    match load_with(text, &[], None) {
        Ok(_) => panic!("accepted: {text}"),
        Err(e) => e.to_string(),
    }
}

#[test]
fn an_empty_file_is_a_complete_configuration_on_loopback() {
    let config = load("");
    let names: Vec<_> = config.listeners.iter().map(|l| (l.name.as_str(), l.scheme())).collect();
    assert_eq!(names, [("mqtt", "mqtt"), ("ws", "ws")]);
    assert!(config.listeners.iter().all(|l| l.local_only() && l.allow_anonymous));
    let Endpoint::Tcp { addresses, .. } = &config.listeners[0].endpoint else { panic!("not TCP") };
    let shown: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    assert_eq!(shown, ["127.0.0.1:1883", "[::1]:1883"]);
    assert_eq!(config.data_dir, Path::new("/home/x/.local/state/mast"));
    assert_eq!(config.tenants, ["default"]);
    assert_eq!(config.store.durability, Durability::Synced);
}

#[test]
fn configuring_authentication_binds_all_interfaces_and_disables_anonymous_access() {
    let config = load("[auth]\npassword_file = \"/etc/passwd.mast\"");
    assert!(config.listeners.iter().all(|l| !l.local_only() && !l.allow_anonymous));
}

#[test]
fn a_certificate_adds_the_secure_default_listeners() {
    let config = load("[tls]\ncert = \"c.pem\"\nkey = \"k.pem\"");
    let schemes: Vec<_> = config.listeners.iter().map(Listener::scheme).collect();
    assert_eq!(schemes, ["mqtt", "ws", "mqtts", "wss"]);
}

#[test]
fn with_a_certificate_the_plain_default_listeners_stay_on_loopback() {
    for auth in ["password_file = 'users'", "allow_anonymous = false"] {
        let text = format!("[tls]\ncert = 'c.pem'\nkey = 'k.pem'\n[auth]\n{auth}");
        let config = load(&text);
        assert!(config.listeners.iter().all(|l| l.local_only() == l.tls.is_none() && !l.allow_anonymous));
        assert!(config.remarks.iter().any(|r| r.contains("set listener.mqtt.bind")), "{:?}", config.remarks);
        assert!(!load(&format!("{text}\n[listener.plain]")).listeners[0].local_only());
    }
}

#[test]
fn a_service_alone_opens_no_port_to_the_network() {
    let config = load(
        "[service.backend]\ntenants = ['*']\ntopics = ['tele/#']\nsecret = 'mast_K7fQ2mXz9LpR4vTb8WnC3hYd6JsG5aEu'",
    );
    assert!(config.listeners.iter().all(|l| l.local_only() && !l.allow_anonymous));
    assert!(config.remarks.iter().any(|r| r.contains("set listener.ws.bind")), "{:?}", config.remarks);
}

#[test]
fn the_port_flag_moves_the_plain_listener_and_opens_no_other_by_default() {
    let (config, _) = load_with("", &[], Some(2883)).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(config.listeners.len(), 1);
    let Endpoint::Tcp { addresses, .. } = &config.listeners[0].endpoint else { panic!("not TCP") };
    assert_eq!(addresses[0].port(), 2883);
    let text =
        "[listener.a]\n[listener.a.tls]\ncert='c'\nkey='k'\n[listener.b]\nkind='ws'\n[listener.c]\nport=1";
    let (config, _) = load_with(text, &[], Some(2883)).unwrap_or_else(|e| panic!("{e}"));
    let ports = config.listeners.iter().map(|l| match &l.endpoint {
        Endpoint::Tcp { addresses, .. } => addresses[0].port(),
        Endpoint::Unix { .. } => 0,
    });
    assert_eq!(ports.collect::<Vec<_>>(), [8883, 8083, 2883]);
}

#[test]
fn a_conflict_that_the_port_flag_causes_names_the_flag() {
    let text = "[listener.a]\nport = 5\n[listener.b]\nport = 6";
    let Err(error) = load_with(text, &[], Some(6)) else { panic!("accepted: {text}") };
    assert!(error.to_string().contains("--port sets the port of listener \"a\""), "{error}");
}

#[test]
fn two_listeners_on_the_same_address_are_refused() {
    for (a, b, key) in [
        ("port = 5", "port = 5", "port"),
        ("port = 5\nbind = ['127.0.0.1']", "port = 5\nbind = ['0.0.0.0']\nallow_anonymous = true", "port"),
        ("kind = 'unix'\nsocket = '/s'", "kind = 'unix'\nsocket = '/s'", "socket"),
    ] {
        let error = errors(&format!("[listener.a]\n{a}\n[listener.b]\n{b}"));
        assert!(error.contains(&format!("listener.b.{key}")) && error.contains("listener \"a\""), "{error}");
    }
    load("[listener.a]\nport = 5\nbind = ['127.0.0.1']\n[listener.b]\nport = 5\nbind = ['127.0.0.2']");
    load("[listener.a]\nport = 0\n[listener.b]\nport = 0");
}

#[test]
fn an_unknown_key_is_reported_with_its_file_line_and_a_suggestion() {
    assert_eq!(
        errors("[mqtt]\n\nmax_paket_size = 5\n"),
        "mast.toml:3: unknown key `mqtt.max_paket_size`; did you mean `mqtt.max_packet_size`?"
    );
    assert_eq!(errors("[mqqt]\nmax_qos = 1\n"), "mast.toml:1: unknown key `mqqt`; did you mean `mqtt`?");
    assert_eq!(
        errors("[listener.a]\ntls = { cret = \"x\" }"),
        "mast.toml:2: unknown key `listener.a.tls.cret`; did you mean `listener.a.tls.cert`?"
    );
    assert_eq!(
        errors("[node]\npassword_file = \"x\""),
        "mast.toml:2: unknown key `node.password_file`; did you mean `auth.password_file`?"
    );
}

#[test]
fn an_invalid_value_is_reported_with_its_key_and_the_accepted_values() {
    assert_eq!(
        errors("[mqtt]\nmax_qos = 3"),
        "mast.toml:2: `mqtt.max_qos` is 3; it takes a whole number from 0 to 2"
    );
    assert_eq!(
        errors("[store]\ndurability = \"always\""),
        "mast.toml:2: `store.durability` is \"always\"; it takes one of \"memory\", \"stored\", \"synced\""
    );
    assert!(errors("[node]\nshards = 1.5").contains("`node.shards` is a fraction; it takes a whole number"));
    assert_eq!(errors("mqtt = 3"), "mast.toml:1: `mqtt` is a section, not a value");
    assert!(errors("[mqtt\n").starts_with("mast.toml:1: not valid TOML"));
}

#[test]
fn all_errors_are_reported_at_once() {
    assert_eq!(errors("[mqtt]\nmax_qos = 3\nzzzzzzzzz = 1\n[node]\nshards = \"x\"").lines().count(), 3);
}

#[test]
fn environment_wins_over_file_and_flags_over_both() {
    let env = [("MAST__MQTT__MAX_QOS", "1"), ("MAST__LISTENER__MAIN__PROXY__TRUSTED", "10.0.0.0/8, ::1/128")];
    let text = "[mqtt]\nmax_qos = 0\nmax_inflight = 9\n[listener.main]\nallow_anonymous = true";
    let (config, layers) = load_with(text, &env, None).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!((config.mqtt.max_qos, config.mqtt.max_inflight), (1, 9));
    assert_eq!(layers.origin(&["mqtt", "max_qos"]), Origin::Env("MAST__MQTT__MAX_QOS".into()));
    let shown = reference::show(&layers, true);
    assert!(shown.contains("# env MAST__MQTT__MAX_QOS"), "{shown}");
    assert!(shown.contains("# mast.toml:3"), "{shown}");

    let flag = FlagValue { flag: "--log-level", path: &["node", "log_level"], value: "debug".into() };
    let mut sources = Sources { place: place(), flags: vec![flag], ..Sources::default() };
    sources.place.variables.insert("MAST__NODE__LOG_LEVEL".into(), "error".into());
    let (config, _) = sources.check(None).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(config.node.log_level, LogLevel::Debug);
}

#[test]
fn a_misspelled_environment_variable_is_an_error() {
    let error = load_with("", &[("MAST__MQTT__MAX_QUS", "1")], None).map(|_| ()).expect_err("accepted");
    assert_eq!(
        error.to_string(),
        "env MAST__MQTT__MAX_QUS: unknown key `mqtt.max_qus`; did you mean `mqtt.max_qos`?"
    );
    assert!(
        load_with("", &[("MAST_HOME", "x")], None).is_ok(),
        "a variable without the MAST__ prefix is ignored"
    );
}

#[test]
fn a_secret_is_never_shown() {
    let (_, layers) = load_with("[admin]\ntoken = \"hunter2\"", &[], None).unwrap_or_else(|e| panic!("{e}"));
    let shown = reference::show(&layers, true);
    assert!(!shown.contains("hunter2") && shown.contains("token = \"********\""), "{shown}");
    assert!(!errors("[admin]\ntoken = [\"hunter2\"]").contains("hunter2"));
}

#[test]
fn a_public_address_without_authentication_is_refused_with_a_hint() {
    let error = errors("[listener.a]\nbind = \"0.0.0.0\"");
    assert!(error.contains("mast.toml:2") && error.contains("auth.allow_anonymous = true"), "{error}");
    let config = load("[auth]\nallow_anonymous = true\n[listener.a]\nbind = \"0.0.0.0\"");
    assert!(config.listeners[0].allow_anonymous);
}

#[test]
fn inconsistent_settings_are_refused() {
    for (text, words) in [
        ("[listener.a]\nsecure = true", "needs both cert and key"),
        ("[listener.a]\nkind = \"unix\"", "needs the path of its socket"),
        ("[listener.a]\nbind = [\"broker.example\"]", "is not an IP address"),
        ("[listener.a]\nproxy = { mode = \"required\" }", "networks of the proxies"),
        ("[listener.a]\nproxy = { mode = \"required\", trusted = [\"10.0.0.0/33\"] }", "10.0.0.0/33"),
        ("[listener.a]\ntenant = \"a/b\"", "a tenant's name"),
        ("[listener.\"a b\"]\nport = 1", "a listener's name"),
        ("[tenants]\nnames = [\"a/b\"]\ndefault = \"\"", "a tenant's name"),
        ("[tenants]\nnames = [\"other\"]", "no tenant \"default\"; there are: other"),
        ("[tenants]\ndefault = \"a/b\"", "a tenant's name"),
        ("[admin]\nbind = \"18083\"", "not an address with a port"),
        ("[mqtt]\naccept_v3 = false\naccept_v5 = false", "one of accept_v3 and accept_v5 must be true"),
        ("[limits]\nmemory_refuse_percent = 99", "must precede pausing"),
        ("[limits]\nmemory_pause_percent = 99", "must precede disconnecting"),
        ("[store]\nmax_bytes = \"100MiB\"", "fewer than four journal files"),
    ] {
        let error = errors(text);
        assert!(error.contains(words), "{text}: {error}");
    }
}

#[test]
fn a_tenant_listed_twice_is_refused() {
    let text = errors("[tenants]\nnames = [\"default\", \"acme\", \"acme\"]");
    assert!(text.contains("tenants.names") && text.contains("\"acme\" is listed twice"), "{text}");
    // A tenant may both be in the list and have its own section.
    let config = load("[tenants]\nnames = [\"default\", \"acme\"]\n[tenant.acme]");
    assert_eq!(config.tenants, ["default", "acme"]);
}

#[test]
fn a_certificate_that_no_listener_uses_causes_a_warning() {
    let text = "[tls]\ncert = \"c.pem\"\nkey = \"k.pem\"\n[listener.a]\n";
    assert!(load(text).remarks.iter().any(|r| r.contains("tls.cert") && r.contains("secure = true")));
    for used in ["", "secure = true\n"] {
        let text = if used.is_empty() { &text[..text.len() - 13] } else { text };
        assert_eq!(load(&format!("{text}{used}")).remarks, Vec::<String>::new());
    }
}

#[test]
fn the_output_of_config_show_loads_as_the_same_configuration() {
    let text = "[auth]\nallow_anonymous = true\n[listener.a]\nport = 7\nmax_connections = 3\n[offline]\nmax_age = \"36h\"";
    let (config, layers) = load_with(text, &[], None).unwrap_or_else(|e| panic!("{e}"));
    let printed = reference::show(&layers, true);
    let (again, _) = load_with(&printed, &[], None).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(config, again);
    assert_eq!(config.auth.allow_anonymous, Switch::On);
}

#[test]
fn docs_configuration_md_matches_the_generated_reference() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/configuration.md");
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed == reference::reference(),
        "docs/configuration.md is out of date: run `mast config reference > docs/configuration.md`"
    );
}

#[test]
fn the_reference_omits_bounds_that_mean_no_practical_limit_and_errors_keep_them() {
    let reference = reference::reference();
    for row in [
        r#"| `connections` | `""` | a whole number from 0, or "none" |"#,
        r#"| `retained_bytes` | `""` | a size from 0B, or "none" |"#,
        "| `max_qos` | `2` | a whole number from 0 to 2 |",
    ] {
        assert!(reference.contains(row), "{row}");
    }
    for bound in ["1152921504606846976", "1099511627776", "TiB (such as"] {
        assert!(!reference.contains(bound), "{bound}");
    }
    let error = errors("[tenant_limits]\nconnections = 1152921504606846977");
    assert!(error.contains("from 0 to 1152921504606846976"), "{error}");
}

#[test]
fn docs_limits_md_matches_the_generated_reference() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/limits.md");
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed == tenant_limits::reference(),
        "docs/limits.md is out of date: run `mast limits reference > docs/limits.md`"
    );
}

#[test]
fn a_tenants_own_limits_override_the_defaults_and_limits_can_be_observed() {
    let config = load(
        "[tenant_limits]\nconnections = 5\nretained_bytes = \"1MiB\"\nobserve = [\"connections\"]\n\
         [tenant.acme.limits]\nconnections = \"none\"\nkeep_alive_max = \"1m\"\nretain = false\n",
    );
    let all = &config.tenant_limits;
    assert_eq!(all.get(Row::Connections), Some(Limit::observed(5)));
    assert_eq!(all.get(Row::RetainedBytes), Some(Limit::enforced(1 << 20)));
    let own = config.own_limits["acme"].over(all);
    assert_eq!(own.get(Row::Connections), None);
    assert_eq!(own.get(Row::KeepAliveMax), Some(Limit::enforced(60)));
    assert_eq!(own.get(Row::Retain), Some(Limit::enforced(0)));
    assert_eq!(own.get(Row::RetainedBytes), Some(Limit::enforced(1 << 20)));
}

#[test]
fn a_misspelled_limit_an_invalid_value_and_observing_an_unset_limit_are_errors() {
    let text = errors("[tenant_limits]\nconections = 5\n");
    assert!(text.contains("tenant_limits.connections"), "{text}");
    let text = errors("[tenant.a.limits]\nobserve = [\"subscriptons\"]\n");
    assert!(text.contains("did you mean \"subscriptions\"?"), "{text}");
    let text = errors("[tenant.a.limits]\nobserve = [\"subscriptions\"]\n");
    assert!(text.contains("sets no value"), "{text}");
    let text = errors("[tenant_limits]\nmax_qos = 3\n");
    assert!(text.contains("from 0 to 2"), "{text}");
    let text = errors("[tenant_limits]\nkeep_alive_max = \"1500ms\"\n");
    assert!(text.contains("keep_alive_max"), "{text}");
}

#[test]
fn a_tenant_is_spread_over_all_shards_unless_its_section_says_otherwise() {
    let placed = |text: &str| {
        let config = load(text);
        let placed = config.placed_tenants().into_iter();
        placed.map(|(name, spread)| (name.to_owned(), spread)).collect::<Vec<_>>()
    };
    let pair = |name: &str, spread| (name.to_owned(), spread);
    assert_eq!(placed(""), [pair("default", true)]);
    assert_eq!(
        placed("[tenant.a]\n[tenant.b]\nspread = true\n[tenant.c]\nspread = false\n"),
        [pair("default", true), pair("a", true), pair("b", true), pair("c", false)]
    );
    let only = "[tenants]\nnames = [\"one\"]\ndefault = \"\"\n";
    assert_eq!(placed(only), [pair("one", true)]);
    assert_eq!(placed("[tenant.default]\nspread = false\n"), [pair("default", false)]);
}

#[test]
fn a_configuration_from_a_pipe_can_be_loaded_repeatedly() {
    use std::io::Write;
    use std::os::fd::AsRawFd;
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    writer.write_all(b"[store]\ndurability = \"memory\"\n").expect("room in the pipe");
    drop(writer);
    let file = Some(format!("/proc/self/fd/{}", reader.as_raw_fd()).into());
    let sources = Sources { file, place: place(), ..Sources::default() };
    for sources in [&sources, &sources.clone(), &sources] {
        assert_eq!(sources.load().expect("a configuration").store.durability, Durability::Memory);
    }
}

#[test]
fn a_huge_mistake_and_many_mistakes_get_a_short_refusal() {
    let long_array = errors(&format!("\n[admin]\nbind = [{}]", "0,".repeat(100_001)));
    assert_eq!(
        long_array,
        "mast.toml:3: cannot read the configuration file: this value has more than 100000 items"
    );
    assert!(errors(&format!("{} = 1", "x".repeat(50_000))).len() < 3000);
    let many = errors(&String::from_iter((0..500).map(|number| format!("k{number} = 1\n"))));
    assert_eq!(many.lines().count(), 51);
    assert!(many.ends_with("only the first 50 errors are shown"), "{many}");
}
