//! The configuration can name a tenant that the API creates and deletes.

use crate::support::{assert_contains, sh};
use mast_tests::certs::{self, Authority};
use mast_tests::{Api, Broker, Connect, ws};
use serde_json::json;

const ACME: &str = "/api/v1/tenants/acme";
const BASE: &str = "[tls]\ncert = '{dir}/s.crt'\nkey = '{dir}/s.key'\nclient_ca = '{dir}/ca.crt'\n\
                    [listener.tls]\nbind = ['{ip}']\nport = 8883\nsecure = true\n\
                    [listener.own]\nbind = ['{ip}']\nport = 1884\nallow_anonymous = true\n";
/// Continues the last listener of [`BASE`].
const REFERENCES: &str = "tenant = 'acme'\n[[certificate]]\ncn = 'acme-*'\ntenant = 'acme'\n\
                          [ban.thief]\ntenant = 'acme'\nclient_id = 'thief'\n\
                          [[rule]]\neffect = 'deny'\ntenants = ['acme']\ntopics = ['secret']\n\
                          [[rule]]\neffect = 'allow'\n";

#[test]
fn entries_work_while_the_api_has_their_tenant() {
    let mut broker = Broker::prepared();
    let authority = Authority::new("ca");
    certs::write(broker.dir(), "s", &authority.server(broker.address().ip()));
    broker.write("ca.crt", &authority.pem);
    broker.configure(&format!("{BASE}[[certificate]]\ncn = 'other'\n"));
    broker.launch();
    let api = Api::bootstrap(&broker);
    api.post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    let tls = certs::client_config(&authority.pem, Some(&authority.client("acme-1")));
    let connect = |broker: &Broker, id: &str| {
        Connect::v5(id).persistent().attempt_on(certs::connect(&tls, ws::tcp(broker.at(8883))))
    };
    let anonymous = |broker: &Broker| Connect::v5("").attempt_on(ws::tcp(broker.at(1884))).1.reason();
    let has_alarm = || api.get("/api/v1/alarms").items("kind").contains(&"missing_tenant".to_owned());

    broker.configure(&format!("{BASE}{REFERENCES}"));
    assert!(broker.reload());
    assert_contains(
        &sh(&broker, "mast config check -c mast.toml"),
        &["valid", "acme (in certificate.1.tenant)"],
    );
    assert_eq!(connect(&broker, "device").1.reason(), 0);
    broker.restart();
    assert!(connect(&broker, "device").1.session_present());
    assert_eq!(anonymous(&broker), 0);
    assert!(!has_alarm());

    assert_eq!(api.delete(ACME).status, 202);
    assert_eq!([connect(&broker, "device").1.reason(), anonymous(&broker)], [0x87; 2]);
    broker.until("the alarm", has_alarm);
    broker.until("the tenant to be gone", || api.get(ACME).status == 404);
    broker.restart();
    assert_contains(&broker.log(), &["do not exist or are being deleted: acme"]);
    assert_eq!(connect(&broker, "device").1.reason(), 0x87);

    api.post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    let (mut device, connack) = connect(&broker, "device");
    assert_eq!(connack.reason(), 0);
    assert!(!connack.session_present());
    assert_eq!(device.publish("secret", "x", 1), 0x87);
    assert!(connect(&broker, "thief").1.reason() >= 0x80);
    broker.until("the alarm to clear", || !has_alarm());
}
