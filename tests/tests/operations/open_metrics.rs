//! What `/metrics` shows without `admin.token`.

use crate::support::assert_contains;
use mast_tests::{Api, Broker};

#[test]
fn the_series_of_tenants_need_a_token() {
    let mut broker = Broker::prepared();
    broker.configure("[tenant.acme]\n[tenant.globex]");
    broker.env("MAST__ADMIN__TOKEN", "");
    broker.launch();
    let api = Api::bootstrap(&broker);
    broker.until("the tenants' series", || api.get("/metrics").text.contains("tenant=\"globex\""));
    for headers in ["", "Authorization: Bearer wrong\r\n"] {
        let (status, text) = broker.http_with("/metrics", headers).expect("a response");
        assert_eq!(status, 200);
        assert_contains(&text, &["\nmast_publish_total{", "admin.token"]);
        assert!(!text.contains("tenant=\"") && !text.contains("globex"), "{text}");
    }
    let own = api.for_tenant("acme").get("/metrics").text;
    assert!(own.contains("tenant=\"acme\"") && !own.contains("globex"), "{own}");
}
