//! A limit that allows more than the node does is accepted, with a warning that names the node's setting.

use crate::support::{assert_contains, node_and_cluster, sh};
use mast_tests::Api;
use serde_json::json;

const CONFIG: &str = "[mqtt]\nmax_qos = 1\nretain_available = false\n[tenant_limits]\nmax_qos = 2\n";

#[test]
fn a_limit_above_a_setting_of_the_node_names_that_setting() {
    for broker in node_and_cluster(CONFIG) {
        let api = Api::bootstrap(&broker);
        let set = |limit: &str| sh(&broker, &format!("mast limit set {limit} -t default"));
        assert_contains(&set("packet_size 10MB"), &["warning", "mqtt.max_packet_size"]);
        assert_contains(&set("retain true"), &["mqtt.retain_available"]);
        for effective in ["packet_size 1MB", "offline_messages 900000000"] {
            assert!(!set(effective).contains("warning"), "{effective}");
        }

        sh(&broker, "mast plan create pro");
        assert_contains(
            &sh(&broker, "mast limit set packet_size 10MB --plan pro"),
            &["mqtt.max_packet_size"],
        );

        let path = "/api/v1/tenants/default/limits/topic_levels";
        let written = api.put(path, &json!({ "value": 60_000 })).ok();
        assert_contains(&written["warnings"].to_string(), &["mqtt.max_topic_levels"]);
        api.put(path, &written).ok();

        let limit = json!({ "tenant": "default", "name": "packet_size", "spec": { "value": "20MiB" } });
        let applied = api.post("/api/v1/apply", &json!({ "kind": "limit", "resources": [limit] })).ok();
        assert_contains(&applied["warnings"].to_string(), &["mqtt.max_packet_size"]);
        assert_contains(&sh(&broker, "mast config check -c mast.toml"), &["[tenant_limits]", "mqtt.max_qos"]);
    }
}
