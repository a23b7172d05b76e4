//! Tests of connections that never complete the MQTT handshake.

use super::broker::PORT;
use super::each_seed;
use super::run::Run;
use super::traffic::{connect_and_subscribe_all, mixed_clients, publish_bursts};
use mast_core::codec::{Connect, Packet, Props, Version};
use std::cell::Cell;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;

/// The first `len` bytes of a CONNECT.
fn partial_connect(len: usize) -> Vec<u8> {
    let connect = Connect {
        version: Version::V5,
        bridge: false,
        clean_start: true,
        keep_alive: 0,
        props: Props::EMPTY,
        client_id: "half-open",
        will: None,
        username: None,
        password: None,
    };
    let mut bytes = Vec::new();
    Packet::Connect(connect).encode(Version::V5, &mut bytes).expect("encodes");
    assert!(len < bytes.len());
    bytes.truncate(len);
    bytes
}

#[test]
fn half_open_handshakes_time_out_without_affecting_other_clients() {
    const HALF_OPEN: usize = 30;
    each_seed(4, |seed| {
        let mut run = Run::new(seed, "[limits]\nconnect_timeout = \"3s\"", &mixed_clients(4));
        connect_and_subscribe_all(&mut run);
        let ended = Rc::new(Cell::new(0));
        for index in 0..HALF_OPEN {
            let (ended, len) = (Rc::clone(&ended), run.draw.below(20) as usize);
            run.sim.client(format!("silent-{index}"), async move {
                let mut stream = TcpStream::connect(("broker", PORT)).await?;
                stream.write_all(&partial_connect(len)).await?;
                // The broker closes the connection without sending anything.
                assert_eq!(stream.read(&mut [0; 16]).await?, 0);
                ended.set(ended.get() + 1);
                Ok(())
            });
        }
        run.advance(1_000);
        assert_eq!((ended.get(), run.metric("mast_handshakes_open")), (0, HALF_OPEN as u64));
        publish_bursts(&mut run, 20);
        run.advance(4_000);
        assert_eq!((ended.get(), run.metric("mast_handshakes_open")), (HALF_OPEN, 0));
        assert_eq!(run.metric("mast_handshakes_failed_total"), HALF_OPEN as u64);
        run.finish()
    });
}
