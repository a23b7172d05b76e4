//! A command does what it was meant to, or names the cause. All resources share one grammar.

use crate::support::*;
use mast_tests::{Api, Broker, Connect, Property};
use serde_json::json;

const TENANTS: &str = "[tenant.a]\n[tenant.b]\n[tenant.default]\n";

#[test]
fn a_ban_can_name_a_user_as_it_logs_in() {
    let broker = Broker::with(TENANTS);
    sh(&broker, "echo pw | mast user create ann -t a; echo pw | mast user create ann -t b");
    let _connected = Connect::v5("").login("a:ann", "pw").open(&broker);
    assert_contains(&sh(&broker, "mast ban add -t a --user a:ann"), &["disconnected: 1"]);
    assert_eq!(["a:ann", "ann", "b:ann"].map(|name| login(&broker, name, "pw")), [0x8A, 0x8A, 0]);
}

#[test]
fn generated_credentials_work_although_two_tenants_have_the_name() {
    let broker = Broker::with(TENANTS);
    broker.write("users.csv", "name,client_id\nsensor-1,%u\n");
    for (tenant, name) in [("a", "sensor-1"), ("b", "b:sensor-1")] {
        let import =
            format!("mast user import users.csv -t {tenant} --generate-passwords {tenant}.csv &> out");
        let file = sh(&broker, &format!("{import}; cat {tenant}.csv"));
        let password = file.lines().nth(1).and_then(|row| row.split(',').nth(1)).expect("a password");
        assert_eq!(file, format!("name,password,login,client_id\n{name},{password},{name},sensor-1\n"));
        Connect::v5("sensor-1").login(name, password).open(&broker).disconnect();
    }
    assert_contains(&sh(&broker, "mast user import a.csv -t default"), &["imported 1 user"]);
}

#[test]
fn a_row_of_totals_is_not_a_user() {
    let broker = Broker::with("");
    for row in ["Total,", "TOTAL:,1", "Summe,"] {
        broker.write("users.csv", &format!("name,password\nann,\n{row}\n"));
        assert_contains(
            &sh_fails(&broker, "mast user import users.csv --generate-passwords out.csv"),
            &["row 3", "totals"],
        );
    }
}

#[test]
fn an_implied_tenant_and_a_comma_in_a_route_are_pointed_out() {
    let broker = Broker::with(TENANTS);
    for command in ["session list", "drops", "retained list"] {
        assert_contains(&sh(&broker, &format!("mast {command}")), &["tenant `default`", "-t"]);
        assert_eq!(sh(&broker, &format!("mast {command} --json 2> errors")), "[]\n");
    }
    assert_contains(
        &sh(&broker, "mast connector create c url=http://$HOST:1 topics=x/temp,x/hum"),
        &["topics=A topics=B"],
    );
}

#[test]
fn history_as_csv_is_only_text() {
    let broker = Broker::with("");
    sh(&broker, "mast stream create s t");
    let mut writer = broker.client("@id");
    for payload in ["=1+1", "\u{1b}[2J", "-1.5", "x;=2+2", "y\t@a\n \"+3"] {
        writer.publish("t", payload, 1);
    }
    assert_contains(&sh(&broker, "mast history t --csv"), &[",'@id,", ",'=1+1,", ",\u{fffd}[2J,", ",-1.5,"]);
    assert_contains(&sh(&broker, "mast history t --csv"), &[",x;'=2+2,", "y\t'@a\n' \"\"+3"]);
    assert_contains(&sh(&broker, "mast history t --csv --raw"), &[",@id,", ",=1+1,", ",\u{1b}[2J,"]);
}

#[test]
fn a_payload_cannot_control_a_terminal_and_a_pipe_gets_its_exact_bytes() {
    const PAYLOAD: &str = "a\u{1b}[2J\u{9b}b";
    let broker = Broker::with("");
    sh(&broker, "mast stream create s t");
    let mut device = broker.client("device");
    device.retain("t", PAYLOAD, 1);
    device.subscribe("cmd", 1);
    let in_terminal = |command: &str| format!("script -qec '{command}' /dev/null </dev/null");
    let assert_inert = |output: String| {
        assert!(output.contains("[2J\u{fffd}b") && !output.contains(['\u{1b}', '\u{9b}']), "{output:?}");
    };
    let sub = format!("mast sub -h {} -p {} -t t -C 1", broker.address().ip(), broker.address().port());
    for command in ["mast retained get t".to_owned(), format!("{sub} -N"), format!("{sub} -N -F %p")] {
        assert_eq!(sh(&broker, &command), PAYLOAD, "{command}");
        assert_inert(sh(&broker, &in_terminal(&command)));
    }
    assert_inert(sh(&broker, &in_terminal(&format!("{sub} -v"))));
    assert_inert(sh(&broker, &in_terminal("mast history t --json")));

    let request = "mast request --uncorrelated --timeout 25 cmd go";
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for _ in 0..2 {
                device.message();
                device.publish("cmd/reply", PAYLOAD, 1);
            }
        });
        assert_eq!(sh(&broker, request), PAYLOAD);
        assert_inert(sh(&broker, &in_terminal(request)));
    });
}

#[test]
fn a_client_id_with_control_characters_is_escaped_for_other_clients() {
    let broker = Broker::with("");
    sh(&broker, "mast tenant set default --presence on");
    let mut reader = Connect::v5("").prop(Property::UserProperty("mast-origin", "true")).open(&broker);
    reader.subscribe("$presence/#", 0);
    let _device = broker.client("sensor-7\n\u{ffff}");
    reader.message();
    let output = sh(&broker, "mosquitto_sub -h $HOST -V 5 -t '$presence/#' -D connect user-property mast-origin true -F '%t %P' -C 1 -W 60
        mast retained delete '$presence/sensor-7%0A%EF%BF%BF'");
    assert_contains(
        &output,
        &["$presence/sensor-7%0A%EF%BF%BF ", "mast-origin-client-id:sensor-7%0A%EF%BF%BF"],
    );
}

#[test]
fn resources_share_their_verbs_and_commands_their_time_forms() {
    let broker = Broker::with(TENANTS);
    let output = sh(
        &broker,
        r#"for kind in tenant user rule limit operator authenticator identity listener stream group connector context; do
            for verb in list show create set delete; do mast $kind $verb --help > out; done
        done
        for kind in 'ban create --user u' 'token create'; do
            id=$(mast $kind -t a --until 2999-01-01 | sed -n 's/^id: //p')
            mast ${kind%% *} delete $id -t b && exit 1
            mast ${kind%% *} show $id -t a; mast ${kind%% *} delete $id -t a
        done
        echo password | mast operator create o --role viewer -t a > out; mast operator show o -t a; mast operator delete o -t a
        mast stream create s t -t a; mast publish t x -t a; day=$(date -u -d yesterday +%F)
        for time in 1h30m $day ${day}T02:00+01:00; do mast history t -t a --since $time; mast usage --since $time; done"#,
    );
    assert_contains(&output, &["until: 2999-01-01T00:00:00Z", "expires: 2999-01-01", "id: a:o"]);
    assert_eq!(output.matches("t  x").count(), 3, "{output}");
}

#[test]
fn a_rule_or_ban_that_would_block_nobody_is_refused() {
    let mut broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    for (text, cause) in
        [("eve ", "space"), (" eve", "space"), ("a, b", "separately"), ("eve\u{a0}", "U+00A0")]
    {
        for key in ["users", "client_ids", "groups", "topics"] {
            let rules = json!({ "rules": [{ "name": "r", "effect": "deny", key: [text] }] });
            let response = api.put("/api/v1/tenants/default/rules", &rules);
            response.is(422, "invalid");
            assert_contains(&response.text, &[key, cause]);
        }
        for key in ["user", "client_id"] {
            let response = api.post("/api/v1/bans", &json!({ "tenant": "default", key: text }));
            response.is(422, "invalid");
            assert_contains(&response.text, &[key, cause]);
        }
    }

    // A client that really has such a name can be banned, and the stored ban loads.
    let mut client = broker.client("eve ");
    api.post("/api/v1/bans", &json!({ "tenant": "default", "client_id": "eve " })).ok();
    client.expect_end(0x98);
    broker.crash();
    assert_eq!(Connect::v5("eve ").attempt(&broker).1.reason(), 0x8A);
}
