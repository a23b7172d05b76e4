//! SCRAM-SHA-256 with the Python package scramp as the client, and request templates for HTTP authentication.

use crate::support::*;
use mast_core::codec::PacketType;
use mast_tests::http::{Response, Server};
use mast_tests::{Broker, Client, Connect, Property, ReceivedPacket, raw};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

const METHOD: Property<'static> = Property::AuthMethod("SCRAM-SHA-256");

fn auth(reason: u8, data: &str) -> Vec<u8> {
    let props = mast_tests::client::props_buf(&[METHOD, Property::AuthData(data.as_bytes())]);
    let props = props.as_props().raw();
    raw::packet(0xF0, &[&[reason][..], &raw::varint(props.len()), props].concat())
}

/// Runs an exchange that `start` begins with the client's first message, and returns the broker's last packet.
fn exchange(user: &str, password: &str, start: impl FnOnce(&str) -> Client) -> (Client, ReceivedPacket) {
    let mut scramp = Command::new(mast_tests::broker::target_dir().join("real-clients/venv/bin/python"))
        .arg(mast_tests::broker::workspace().join("tests/clients/scram_login.py"))
        .args([user, password])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("tests/setup.sh --all installs scramp");
    let (mut input, mut lines) =
        (scramp.stdin.take().expect("a pipe"), BufReader::new(scramp.stdout.take().expect("a pipe")).lines());
    let mut next = || lines.next().expect("a message").expect("text");
    let mut pass_on = |got: &ReceivedPacket| {
        input.write_all(&[got.props().auth_data().unwrap_or_default(), b"\n"].concat()).expect("a pipe")
    };
    let mut client = start(&next());
    pass_on(&client.expect(PacketType::Auth));
    client.send_bytes(&auth(0x18, &next()));
    let last = client.recv();
    pass_on(&last);
    assert_eq!(
        scramp.wait().expect("a status").success(),
        last.reason() == 0,
        "the server proves itself only after a success"
    );
    (client, last)
}

pub fn log_in(broker: &Broker, user: &str, password: &str) -> (Client, ReceivedPacket) {
    exchange(user, password, |first| {
        Connect::v5("").prop(METHOD).prop(Property::AuthData(first.as_bytes())).start_on(broker.tcp())
    })
}

#[test]
fn a_scram_user_can_log_in_with_scram_after_a_password_change_without_the_scram_flag() {
    let broker = start_after(
        "echo old | mast passwd --scram users filed; echo new | mast passwd users filed",
        "[auth]\npassword_file = '{dir}/users'",
    );
    sh(&broker, "echo old | mast user create stored --scram; echo new | mast user set stored --password");
    assert_eq!(["filed", "stored"].map(|user| log_in(&broker, user, "new").1.reason()), [0, 0]);
}

#[test]
fn a_reload_disconnects_a_scram_user_whose_password_has_changed() {
    let broker = start_after(
        "for name in changed same; do echo pw | mast passwd --scram users $name; done",
        "[auth]\npassword_file = '{dir}/users'",
    );
    let [mut changed, mut same] = ["changed", "same"].map(|user| log_in(&broker, user, "pw").0);
    sh(&broker, "echo new | mast passwd users changed; mast reload");
    changed.expect_end(0x87);
    same.assert_quiet();
}

#[test]
fn scram_accepts_only_the_right_password_at_login_and_at_reauthentication() {
    let broker = start_after(
        "echo pw | mast passwd --scram users filed; echo pw | mast passwd users hashed",
        "[auth]\npassword_file = '{dir}/users'",
    );
    sh(&broker, "mast tenant create acme; echo 'pä ss' | mast user create 'a,n=n' --scram -t acme");
    for (user, password, reason) in [
        ("filed", "pw", 0),
        ("a,n=n", "pä ss", 0),
        ("acme:a,n=n", "pä ss", 0),
        ("filed", "wrong", 0x86),
        ("nobody", "pw", 0x86),
        ("hashed", "pw", 0x86),
    ] {
        assert_eq!(log_in(&broker, user, password).1.reason(), reason, "{user}");
    }
    assert_eq!(login(&broker, "filed", "pw"), 0, "the same credential works without SCRAM");
    for (user, password, ty) in
        [("filed", "pw", PacketType::Auth), ("filed", "wrong", PacketType::Disconnect)]
    {
        let (mut client, _) = log_in(&broker, "filed", "pw");
        let again = |first: &str| {
            client.send_bytes(&auth(0x19, first));
            client
        };
        assert_eq!(exchange(user, password, again).1.ty(), ty);
    }
}

#[test]
fn auth_request_templates_are_expanded_with_escaped_values() {
    let server = Server::start(|request| {
        Response::with(if format!("{request:?}").contains("right") { 200 } else { 403 }, "")
    });
    let cases = [
        ("", "POST /u/a%2F..%3Fb HTTP/1.1", r#"{"pw":"right\"&x=1"}"#),
        ("body_format = 'form'", "POST /u/a%2F..%3Fb HTTP/1.1", "pw=right%22%26x%3D1"),
        ("method = 'get'", "GET /u/a%2F..%3Fb?pw=right%22%26x%3D1 HTTP/1.1", ""),
    ];
    for (more, line, body) in cases {
        let url = server.url("/u/${username}");
        let broker = Broker::with(&format!(
            "[http_auth]\nurl = '{url}'\nwire = 'status'\nbody = ['pw=${{password}}']\n{more}"
        ));
        assert_ne!(login(&broker, "ann", "wrong"), 0);
        assert_eq!(login(&broker, "a/..?b", "right\"&x=1"), 0);
        let request = server.seen().pop().expect("a request");
        assert_eq!((&*request.line.replace("%2E", "."), &*request.body), (line, body));
    }
}
