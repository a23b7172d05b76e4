//! Users from CSV files, in the forms and sizes that spreadsheets and fleets produce.

use crate::access::files::HASH;
use crate::support::{assert_contains, login, node_and_cluster, rounds, sh};
use mast_tests::{Api, Broker};
use serde_json::json;

#[test]
fn a_user_csv_reads_the_same_in_every_encoding_and_dialect() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let forms: [&[u8]; 6] = [
        "NAME,PASSWORD,GROUPS,ATTRIBUTE.SITE\nzoë#,p€,\"a,b\",Köln\n".as_bytes(),
        "User Name,Password,Groups,Attribute.Site\nzoë#,p€,\"a,b\",Köln\n".as_bytes(),
        b"name;password;groups;attribute.site\r\nzo\xEB#;p\x80;a,b;K\xF6ln\r\n",
        "name, password, groups, attribute.site\nzoë#, p€, \"a,b\", Köln\n".as_bytes(),
        "name  | password | groups | attribute.site\nzoë# | p€       | a,b    | Köln\n".as_bytes(),
        "name,password,groups,attribute.site\nzoë#,p€, \"a;b\" ,Köln\n".as_bytes(),
    ];
    for (number, form) in (b'0'..).zip(forms) {
        let bytes: Vec<u8> = form.iter().map(|&byte| if byte == b'#' { number } else { byte }).collect();
        std::fs::write(broker.dir().join("users.csv"), bytes).expect("write");
        let output = sh(&broker, "mast user import users.csv");
        assert_eq!(output.contains("Windows-1252"), str::from_utf8(form).is_err(), "{output}");
        let number = char::from(number);
        let user = api.get(&format!("/api/v1/tenants/default/users/zo%C3%AB{number}")).ok();
        assert_eq!(
            [&user["attributes"], &user["groups"]],
            [&json!({ "site": "Köln" }), &json!(["a", "b"])],
            "{number}"
        );
        assert_eq!(login(&broker, &format!("zoë{number}"), "p€"), 0);
    }
    broker.write("users.csv", &format!("name,hash,attribute.ID,Attribute.deviceId\nann,{HASH},1,2"));
    sh(&broker, "mast user import users.csv");
    assert_eq!(
        api.get("/api/v1/tenants/default/users/ann").ok()["attributes"],
        json!({ "ID": "1", "deviceId": "2" })
    );
}

#[test]
fn an_ambiguous_user_csv_is_rejected_with_its_line_number() {
    let broker = Broker::start();
    let files: [(&[u8], &str); 4] = [
        (b"name,password\n\xC8\xE2\xE0\xED,pw\n", "line 2: invalid UTF-8"),
        (b"name,password\nzo\xC3\xAB,pw\nren\xE9,pw\n", "line 3: invalid UTF-8"),
        (b"name,password\nann, pw\n", "row 2: the password has surrounding spaces"),
        ("name,password,groups\nann,pw,blocked\u{200B}\n".as_bytes(), "row 2: column 3: invisible character"),
    ];
    for (bytes, error) in files {
        std::fs::write(broker.dir().join("users.csv"), bytes).expect("write");
        assert_contains(&sh(&broker, "! mast user import users.csv"), &[error]);
    }
}

#[test]
fn a_cell_that_a_database_or_spreadsheet_has_filled_in_is_refused() {
    let broker = Broker::start();
    let passwords = ["NULL", "\\N", "NaN", "#N/A", "#DIV/0!", "#####", "1.23457E+11", "1,23457E+11"];
    let rows = passwords.map(|password| (format!("\"{password}\",,"), 2));
    let others = [("pw,NULL,", 3), ("pw,{a,b}", 3), ("pw,\"{a,NULL}\",", 3), ("pw,a|b,", 3), ("pw,,\\N", 4)];
    for (cells, column) in rows.into_iter().chain(others.map(|(cells, column)| (cells.to_owned(), column))) {
        broker.write("users.csv", &format!("name,password,groups,attribute.site\nann,{cells}\n"));
        let output = sh(&broker, "! mast user import users.csv");
        assert!(output.contains(&format!("row 2: column {column}: ")), "{cells}: {output}");
    }
}

#[test]
fn the_groups_of_a_user_csv_can_be_an_array() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let both = json!(["guests", "front desk"]);
    let cells = [
        (r#"{guests,"front desk"}"#, &both),
        (r#"["guests", "front desk"]"#, &both),
        ("['guests', 'front desk']", &both),
        ("{}", &json!([])),
    ];
    for (number, (cell, groups)) in cells.into_iter().enumerate() {
        let cell = cell.replace('"', "\"\"");
        broker.write("users.csv", &format!("name,hash,groups\nu{number},{HASH},\"{cell}\"\n"));
        sh(&broker, "mast user import users.csv");
        assert_eq!(&api.get(&format!("/api/v1/tenants/default/users/u{number}")).ok()["groups"], groups);
    }
}

#[test]
fn a_large_user_csv_is_imported_in_one_command_and_can_be_resumed() {
    let count = rounds("MAST_IMPORT_ROWS", 9000);
    let rows = |count| (0..count).map(|n| format!("device-{n},{HASH}\n")).collect::<String>();
    for broker in node_and_cluster("") {
        let total =
            || Api::bootstrap(&broker).get("/api/v1/tenants/default/users?limit=1").ok()["total"].clone();
        broker.write("users.csv", &format!("name,hash\n{}last,plain\n", rows(count)));
        assert_contains(&sh(&broker, "! mast user import users.csv"), &[&format!("row {}: ", count + 2)]);
        assert_eq!(total(), 0);

        broker.write("first.csv", &format!("name,hash\n{}", rows(10)));
        broker.write("users.csv", &format!("name,hash\n{}", rows(count)));
        let output = sh(&broker, "mast user import first.csv; mast user import users.csv --skip-existing");
        assert_contains(&output, &[&format!("imported: {}", count - 10), "skipped: 10"]);
        assert_eq!(total(), count);
        broker.until("the last user", || login(&broker, &format!("device-{}", count - 1), "secret") == 0);
    }
}

#[test]
fn an_oversized_admin_request_is_refused_with_an_error_that_names_the_cause() {
    let broker = Broker::with("[limits]\nmemory_budget = '128MiB'");
    let rows: String = (0..20_000).map(|n| format!("device-{n},{HASH}\n")).collect();
    broker.write("users.csv", &format!("name,hash\n{rows}"));
    assert_contains(&sh(&broker, "! mast user import users.csv"), &["limits.memory_budget"]);
    broker.write("users.csv", &format!("name,hash\n{}", "x".repeat(8 << 20)));
    assert_contains(&sh(&broker, "! mast user import -t nobody users.csv"), &["no such tenant"]);
    assert_contains(
        &sh(&broker, "! MAST_TOKEN=wrong mast user import -t default users.csv"),
        &["token_unknown"],
    );
    let rule = json!({ "name": "x".repeat(8 << 20), "effect": "allow", "action": "all" });
    broker.write("rules.json", &json!({ "rules": [rule] }).to_string());
    assert_contains(&sh(&broker, "! mast rule set -t default rules.json"), &["limits.max_admin_body"]);
}
