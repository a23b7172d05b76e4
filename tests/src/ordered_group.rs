//! Kills the edge that leads an ordered group of ten paho clients, with default settings.

use crate::broker::{target_dir, workspace};
use crate::cluster::Cluster;
use crate::{Client, Connect};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

const MEMBERS: usize = 10;
const DEVICES: usize = 50;
const GROUP: &str = "/api/v1/tenants/default/groups/billing";
const TIMEOUT: Duration = Duration::from_secs(90);

/// The outcome of a run in which nothing was lost or reordered.
#[derive(Debug)]
pub struct Report {
    /// From the kill until every device's messages arrive again.
    pub pause: Duration,
    /// Messages that were delivered again.
    pub repeats: usize,
    /// The members that received a message.
    pub served: usize,
}

/// What the members have handled.
#[derive(Default)]
struct Handled {
    /// Each device's next number.
    next: BTreeMap<String, usize>,
    by_member: BTreeMap<String, usize>,
    repeats: usize,
}

impl Handled {
    fn add(&mut self, line: &str) {
        let [member, topic, number] = Vec::from_iter(line.split(' '))[..] else {
            panic!("unexpected output: {line}")
        };
        let (next, number) =
            (self.next.entry(topic.to_owned()).or_default(), number.parse::<usize>().expect("a number"));
        assert!(number <= *next, "{topic}: {number} has overtaken {next}");
        self.repeats += usize::from(number < *next);
        *next += usize::from(number == *next);
        *self.by_member.entry(member.to_owned()).or_default() += 1;
    }

    /// Whether every device's first `count` messages have arrived.
    fn has(&self, count: usize) -> bool {
        self.next.len() == DEVICES && self.next.values().all(|next| *next >= count)
    }
}

fn publish_round(writer: &mut Client, round: usize) {
    let packet = |id: u16| {
        crate::raw::publish5(
            0x32,
            format!("meters/{id}").as_bytes(),
            Some(id),
            &[],
            round.to_string().as_bytes(),
        )
    };
    writer.send_bytes(&Vec::from_iter((1..=DEVICES as u16).flat_map(packet)));
    (1..=DEVICES as u16).for_each(|id| assert_eq!(writer.finish_publish(id, 1), 0));
}

/// Panics if a message is lost or overtaken.
pub fn kill_leader() -> Report {
    let mut cluster = Cluster::start();
    let apis = cluster.apis();
    apis[0].run(&["group", "create", "billing", "meters/#", "--order", "topic"]);
    let mut script = Command::new(target_dir().join("real-clients/venv/bin/python"))
        .arg(workspace().join("tests/clients/group_members.py"))
        .args([&MEMBERS.to_string(), "$share/billing/meters/#"])
        .args(cluster.edges.iter().map(|edge| edge.address().ip().to_string()))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("tests/setup.sh installs paho-mqtt");
    let (output, (sender, lines)) = (BufReader::new(script.stdout.take().expect("a pipe")), mpsc::channel());
    std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    (0..MEMBERS).for_each(|_| assert_eq!(lines.recv_timeout(TIMEOUT).as_deref(), Ok("ready")));
    let leader = apis[0].get(GROUP).ok()["node"].take();
    let _probe = cluster.edges[0].client("probe");
    let leader = usize::from(apis[0].get("/api/v1/tenants/default/sessions/probe").ok()["node"] != leader);
    let mut writer = Connect::v5("writer").open(&cluster.edges[1 - leader]);
    let (mut handled, mut rounds) = (Handled::default(), 0..);
    let mut run_until = |count: usize, handled: &mut Handled| {
        let deadline = Instant::now() + TIMEOUT;
        while !handled.has(count) {
            assert!(Instant::now() < deadline, "message {count} has not arrived: {:?}", handled.next);
            publish_round(&mut writer, rounds.next().expect("endless"));
            std::thread::sleep(Duration::from_millis(20));
            lines.try_iter().for_each(|line| handled.add(&line));
        }
        rounds.start
    };
    let before = run_until(30, &mut handled);
    let killed = Instant::now();
    cluster.edges[leader].kill();
    let sent = run_until(before + 1, &mut handled);
    let pause = killed.elapsed();
    run_until(sent + 10, &mut handled);
    drop(script.stdin.take());
    script.wait().expect("it ends");
    Report { pause, repeats: handled.repeats, served: handled.by_member.len() }
}
