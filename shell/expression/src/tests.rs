use super::*;
use mast_core::codec::{Props, Publish};
use mast_core::message::QoS;
use mast_core::origin::Origin;
use mast_core::time::Wall;
use proptest::prelude::*;

/// The JSON form of the result, or the error.
fn evaluate(source: &str, payload: &[u8]) -> (Result<String, String>, usize) {
    let expression = match Expression::compile(source) {
        Ok(expression) => expression,
        Err(error) => return (Err(error.to_string()), 0),
    };
    let (qos, props, topic) = (QoS::AtLeastOnce, Props::EMPTY, "dev/7/temp");
    let publish = Publish { dup: false, qos, retain: false, topic, packet_id: 1, props, payload };
    let input =
        Input { id: "01", tenant: "acme", publish, origin: Some(Origin::new(Wall(1500), "c1", None)) };
    let (mapping, mut work) = (Mapping::new(None, vec![Field { name: "f".into(), expression }]), 0);
    let row = mapping.apply(&input, &mut work);
    (row.map(|row| row.expect("no condition")[0].to_json()).map_err(|error| error.to_string()), work)
}

#[test]
fn expressions_compute_with_the_message() {
    let payload = br#"{"value": 215, "big": 9007199254740993, "list": [1, 2.5], "name": "A b", "at": 1}"#;
    for (source, expected) in [
        ("levels[1]", r#""7""#),
        ("payload.value / 10", "21.5"),
        ("payload.value * 1.8 + 32", "419"),
        ("7 / 2", "3"),
        (r"lossy(b'a\xff')", "\"a\u{fffd}\""),
        ("timestamp(time / 1000.0) + duration('1h30m')", r#""1970-01-01T01:30:01.500Z""#),
        ("timestamp(1800000000.123)", r#""2027-01-15T08:00:00.123Z""#),
        ("timestamp('2027-07-01 12:00:00', 'Europe/Berlin')", r#""2027-07-01T10:00:00Z""#),
        ("timestamp('2027-07-01T12:00:00+05:00').getHours()", "7"),
        ("timestamp(0) + duration('3000000h')", r#""2312-03-29T00:00:00Z""#),
        ("timestamp(90) - timestamp(0.5)", r#""89.5s""#),
        (r"topic.matches(r'^dev/\d+/(temp|hum)$') && !matches(topic, '^7')", "true"),
        ("['é/a/'.indexOf('/'), 'é/a/'.lastIndexOf('/'), topic.indexOf('x')]", "[1,3,-1]"),
        ("levels.join('.').reverse() + levels.join()", r#""pmet.7.veddev7temp""#),
        ("'%.1f'.format([payload.value])", r#""215.0""#),
        ("payload.map(key, key)", r#"["at","big","list","name","value"]"#),
        ("payload.value % 2 == 1 && payload.value > -50", "true"),
        ("payload.big", "9007199254740993"),
        ("payload.list[payload.at]", "2.5"),
        ("payload.list.map(x, x * 2).filter(x, x > 2)", "[5]"),
        ("has(payload.other) ? 1 : 0", "0"),
        ("payload.?other.orValue('none')", r#""none""#),
        ("payload.?other", "null"),
        ("payload.name.lowerAscii().replace(' ', '_') + string(payload.value)", r#""a_b215""#),
        ("{'t': time, 'by': [client_id, username]}", r#"{"by":["c1",null],"t":1500}"#),
        ("math.bitAnd(payload.value, 15) + math.round(7 / 2)", "10"),
        ("type(payload.name) == string", "true"),
        ("base64.encode(b'ab') in ['YWI=']", "true"),
    ] {
        assert_eq!(evaluate(source, payload).0.as_deref(), Ok(expected), "{source}");
    }
}

#[test]
fn a_payload_that_is_not_json_fails_only_the_expressions_that_reach_it() {
    assert_eq!(evaluate("topic == 'other' && payload.value > 0", b"on").0.as_deref(), Ok("false"));
    assert_eq!(evaluate("text + '!'", b"on").0.as_deref(), Ok(r#""on!""#));
    for source in ["payload", "payload.value > 0"] {
        assert!(
            evaluate(source, b"on").0.is_err_and(|error| error.starts_with("f: the payload is not JSON")),
            "{source}"
        );
    }
}

#[test]
fn errors_name_their_position_or_cause() {
    for (source, expected) in [
        ("payload.value >", "at position 16: unexpected end; expected"),
        ("'é' + ) 1", "at position 7: "),
        ("1 +\n  paylod.value", "at position 7: unknown variable `paylod`"),
        ("topic.matches('(')", "at position 7: invalid pattern"),
        ("topic.matches('(a{99}){99}')", "at position 7: invalid pattern"),
        ("topic.matches(text)", "at position 7: the pattern of `matches` must be text"),
        ("text.format([1])", "at position 6: the pattern of `format` must be text"),
        ("duration('1h2d')", "f: 1h2d is not a duration"),
        ("timestamp(0) + duration('80000000h')", "f: "),
        ("duration('999999999999h')", "f: "),
        ("[1].all(i, v, v > 0)", "at position 9: unknown variable `i`"),
        ("timestamp(1800000000000)", "f: timestamp takes seconds"),
        ("timestamp('2027-01-01T00:00:00')", "f: the text is not an RFC 3339 time"),
        ("timestamp('2027-10-31T02:30:00', 'Europe/Berlin')", "f: 2027-10-31T02:30:00 occurs twice"),
        ("_f(1)", "at position 1: unknown function `_f`"),
        ("math.pow(2, 3)", "at position 6: unknown function `math.pow`"),
        ("A{b: 1}", "at position 2: message types"),
        (&format!("1{}", " + 1".repeat(100)), "at position 1: it is nested more than 32 levels deep"),
        (&"(".repeat(1000), "at position "),
        (&" ".repeat(3000), "at position 2049: an expression has at most 2048 bytes"),
        ("payload.other", "f: there is no field `other`"),
        ("payload.name > 1", "f: wrong type: > does not apply to string and int"),
        ("payload.name + 1", "f: wrong type: add does not apply to string and int"),
        ("1.0 / 0", "f: the result is not a finite number"),
    ] {
        let result = evaluate(source, br#"{"name": "a"}"#).0;
        assert!(result.as_ref().is_err_and(|error| error.starts_with(expected)), "{source}: {result:?}");
    }
}

#[test]
fn work_and_results_are_bounded() {
    let payload = format!(r#"{{"list": [{}0], "text": "{}"}}"#, "0,".repeat(5_000), "a".repeat(100_000));
    let doubling = format!("[text]{}", ".map(x, x + x)".repeat(25));
    for source in [
        "payload.list.map(x, payload.list.map(y, 1))",
        "payload.list.map(x, payload.text)",
        "payload.text.matches('a{200}b')",
        "payload.list.exists(x, ''.matches('a{200}b'))",
        "payload.list.map(x, '').join(payload.text)",
        "payload.list.exists(x, payload.?list == x) || true",
        "payload.text.replace('', payload.text)",
        "[payload.text.split(''), payload.text.split('')]",
        &format!("payload.list.map(x, '{}')", "a".repeat(1000)),
        &doubling,
    ] {
        let (result, work) = evaluate(source, payload.as_bytes());
        assert_eq!(
            result.err().as_deref(),
            Some("f: the expressions exceed the limit of 100000 units of work"),
            "{source}"
        );
        assert!((meter::MAX_UNITS..2 * meter::MAX_UNITS).contains(&work), "{source}");
    }
    let fraction = evaluate("payload.list.exists(x, payload.list[0.5] == x)", payload.as_bytes()).0;
    assert!(fraction.is_err_and(|error| error.contains("not a whole number")));
    let growth = evaluate(&format!("[text]{}", ".map(x, x + x)".repeat(17)), b"a").0;
    assert!(growth.is_err_and(|error| error.contains("the results exceed")));
    assert!(evaluate("payload.a", &vec![b' '; 300_000]).0.is_err_and(|error| error.contains("262144 bytes")));
}

fn source() -> impl Strategy<Value = String> {
    let leaves = [
        "payload",
        "payload.list",
        "text",
        "raw",
        "levels",
        "time",
        "null",
        "''",
        "'é'",
        "0",
        "-1",
        "0.5",
        "64",
        "1e308",
        "9223372036854775807",
        "-9223372036854775808",
        "18446744073709551615u",
        "duration('80000000h')",
        "{}",
        "true",
    ];
    let forms = [
        "(A + B)",
        "(A - B)",
        "(A * B)",
        "(A / B)",
        "(A % B)",
        "-(A)",
        "(A)[B]",
        "(A)[?B]",
        "(A < B)",
        "(A in B)",
        "{A: B}",
        "[A, B]",
        "(A).map(x, B)",
        "(A).substring(B)",
        "text.substring(A, B)",
        "(A).charAt(B)",
        "(A).split(B)",
        "text.split(A, B)",
        "int(A)",
        "uint(A)",
        "double(A)",
        "string(A)",
        "size(A)",
        "type(A)",
        "math.abs(A)",
        "math.round(A)",
        "math.sqrt(A)",
        "math.bitShiftLeft(A, B)",
        "math.bitShiftRight(A, B)",
        "base64.decode(A)",
        "(A).orValue(B)",
        "(A).value()",
        "timestamp(A)",
        "timestamp(A, B)",
        "duration(A)",
        "(A).getDayOfYear()",
        "(A).join(B)",
        "(A).indexOf(B)",
        "'%s %.2e'.format([A, B])",
    ];
    prop::sample::select(leaves.to_vec()).prop_map(String::from).prop_recursive(3, 12, 2, move |inner| {
        (prop::sample::select(forms.to_vec()), inner.clone(), inner)
            .prop_map(|(form, a, b)| form.replace('B', "\0").replace('A', &a).replace('\0', &b))
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_expression_ends_with_a_result_or_a_short_error(source in source(), cut in 0usize..200) {
        for source in [&*source, &source[..source.floor_char_boundary(cut)]] {
            match evaluate(source, r#"{"list": [1, "é"]}"#.as_bytes()).0 {
                Ok(json) => prop_assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok()),
                Err(error) => prop_assert!(error.len() < 1000 && !error.contains("panicked"), "{source}"),
            }
        }
    }
}
