//! Bans, streams and groups mean the same in the configuration file, the API, the commands, `mast apply` and plans.

use crate::admin::apply::put;
use crate::support::*;
use mast_tests::{Api, Broker};
use serde_json::{Value, json};

/// A TOML table with the fields of a JSON object.
fn table(header: &str, fields: &Value) -> String {
    let fields = fields.as_object().expect("an object").iter();
    format!("{header}\n{}", String::from_iter(fields.map(|(key, value)| format!("{key} = {value}\n"))))
}

/// The tables of streams and groups, each given as its kind, name and settings.
fn tables(prefix: &str, declarations: &[(&str, &str, &Value)]) -> String {
    let one =
        |(kind, name, settings): &(&str, &str, &Value)| table(&format!("[{prefix}{kind}.{name}]"), settings);
    String::from_iter(declarations.iter().map(one))
}

#[test]
fn bans_streams_and_groups_get_the_same_values_and_messages_through_every_interface() {
    let stream = json!({ "filter": "m/#", "keep": "48h", "max_size": "2MiB", "keep_qos0": false });
    let group = json!({ "filter": "m/#", "order": "topic", "max_messages": 7, "ack_timeout": "90s" });
    let valid = [("stream", "s", &stream), ("group", "g", &group)];
    let ban = table(
        "[[ban]]",
        &json!({ "client_id": "lost-*", "reason": "stolen", "until": "2099-01-31T12:00:00Z" }),
    );
    let mut expected_ban =
        json!({ "client_id": "lost-*", "reason": "stolen", "until": 4_073_544_000_000_u64 });

    let broker = Broker::with(&format!(
        "[tenant.posted]\n[tenant.typed]\n[tenant.filed]\n{}{ban}tenant = 'filed'\n",
        tables("tenant.filed.", &valid)
    ));
    let api = Api::bootstrap(&broker);
    let path = |tenant: &str, kind: &str, name: &str| format!("/api/v1/tenants/{tenant}/{kind}s/{name}");
    for (kind, name, settings) in valid {
        api.put(&path("posted", kind, name), &json!({ "settings": settings })).ok();
    }
    expected_ban["tenant"] = json!("posted");
    api.post("/api/v1/bans", &expected_ban).ok();
    put(&broker, "git/tenants/applied.toml", &(tables("", &valid) + &ban));
    put(&broker, "git/plans/pro.toml", &tables("", &valid));
    sh(
        &broker,
        "mast apply -f git
        mast tenant create planned --plan pro
        mast stream create s 'm/#' --keep 48h --max-size 2MiB --keep-qos0 false -t typed
        mast group create g 'm/#' --order topic --max-messages 7 --ack-timeout 90s -t typed
        mast ban add --client-id 'lost-*' --reason stolen --until 2099-01-31T12:00:00Z -t typed",
    );

    for (kind, name, given) in valid {
        let settings_in = |tenant: &str| api.get(&path(tenant, kind, name)).json()["settings"].clone();
        let expected = settings_in("posted");
        assert_eq!(expected["filter"], given["filter"]);
        for tenant in ["filed", "typed", "applied", "planned"] {
            broker.until("the declaration", || settings_in(tenant).is_object());
            assert_eq!(settings_in(tenant), expected, "the {kind} of {tenant}");
        }
    }
    for tenant in ["filed", "posted", "typed", "applied"] {
        let listed = api.get(&format!("/api/v1/bans?tenant={tenant}")).ok();
        for key in ["client_id", "user", "address", "reason", "until"] {
            assert_eq!(listed["items"][0][key], expected_ban[key], "{key} in {tenant}");
        }
    }

    let check_file = |text: &str| {
        broker.write("bad.toml", text);
        sh_fails(&broker, "mast config check -c bad.toml")
    };
    let apply = |folder: &str, name: &str, text: &str| {
        put(&broker, &format!("bad-{folder}/{folder}/{name}.toml"), text);
        sh_fails(&broker, &format!("mast apply -f bad-{folder}"))
    };
    let refusal = |response: mast_tests::api::Response| {
        response.is(422, "invalid");
        response.json()["message"].as_str().expect("a message").to_owned()
    };
    for (kind, name, settings, message) in [
        ("stream", "x", json!({ "filter": "m/1" }), "the filter overlaps m/# of the stream s"),
        ("group", "x", json!({ "filter": "$SYS/a" }), "the filter cannot start with $share, $since or $SYS"),
        (
            "group",
            "g",
            json!({ "filter": "n" }),
            "the filter of the group g cannot be changed; use another name",
        ),
    ] {
        let declared = [valid[0], (kind, name, &settings)];
        let of_plan = json!({ format!("{kind}s"): { name: settings } });
        let mut outputs = vec![
            refusal(api.put(&path("posted", kind, name), &json!({ "settings": settings }))),
            refusal(api.patch("/api/v1/plans/pro", &of_plan)),
            apply("tenants", "applied", &tables("", &declared)),
            apply("plans", "pro", &tables("", &declared)),
        ];
        // Only a running broker knows the former filter.
        if name == "x" {
            outputs.push(check_file(&tables("tenant.filed.", &declared)));
        }
        outputs.iter().for_each(|output| assert_contains(output, &[message]));
    }
    for (ban, key, message) in [
        (
            json!({ "user": "a", "reason": "b\tc" }),
            "reason",
            "must be at most 1024 bytes without control characters",
        ),
        (json!({ "user": "a,b" }), "user", "is read as one name; give each name separately"),
    ] {
        let text = table("[[ban]]", &ban);
        for output in
            [refusal(api.post("/api/v1/bans", &ban)), apply("tenants", "applied", &text), check_file(&text)]
        {
            assert_contains(&output, &[key, message]);
        }
    }
}
