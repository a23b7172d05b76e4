//! Histories: logs of what a broker's clients did and observed. They let the simulator's oracles check any run,
//! including one with real processes.
//!
//! Each line is a JSON array of a time in µs and an [`Entry`]; the first line lists the clients. All times come from
//! one clock, and lines are in time order. A client logs an action before sending its bytes, and a packet after
//! receiving it, so a cause always precedes its effect in the history.

use crate::book::ClientHarness;
use crate::facts::{Fact, Publication, Uid};
use crate::scenario::ClientSpec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead, Write};

/// Maximum number of history lines in the report of a violation.
const MAX_REPORTED_LINES: usize = 40;

/// The clients of a run and the kind of broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Setup {
    /// Seed that reproduces the run, apart from the timing of real processes.
    pub seed: u64,
    /// The clients, by index.
    pub clients: Vec<ClientSpec>,
    /// Several nodes share a store.
    pub clustered: bool,
}

/// The content of one history line.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    /// The first line.
    Run(Setup),
    /// Declares a publication that later facts refer to. Its uid is the number of publications before it.
    Publication(Publication),
    /// An event at a client or a node.
    Fact(Fact),
    /// Describes a fault injected into the broker or its network. The oracles ignore it.
    Fault(String),
    /// From now on the store may refuse requests or time out, so a request may or may not take effect.
    StoreTrouble(String),
    /// A violation that a client detected itself: the oracle's name and a message. Only clients can check protocol
    /// rules.
    Broken(String, String),
    /// Faults have stopped, all clients are connected and idle, and there is no traffic. Every required message must
    /// have been delivered, except for those that the broker reports as dropped, counted here by reason.
    AtRest(BTreeMap<String, u64>),
}

/// A history line: the time in µs and the entry.
pub type Line = (u64, Entry);

/// A violated guarantee.
#[derive(Clone, Debug)]
pub struct GuaranteeViolation {
    /// Name of the oracle that reported it.
    pub promise: String,
    /// The oracle's message.
    pub how: String,
    /// Zero-based index of the line at which it was detected.
    pub line: usize,
    /// Indexes of the related lines: those about the same publications or clients, and the faults between them.
    pub concerned: Vec<usize>,
}

/// Counts of the checkable events in a history. A history without such events passes but proves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "named for what they count")]
pub struct Tally {
    pub acknowledged: usize,
    pub deliveries: usize,
    pub resumed: usize,
    pub crashes: u32,
    pub wills: usize,
    /// Sessions whose state is fully known at the end, so that all their required deliveries can be checked.
    pub whole_sessions: usize,
    /// Number of times that the final checks ran ([`Entry::AtRest`]).
    pub rests: usize,
}

/// Writes one history line.
///
/// # Errors
/// If the writer fails.
pub fn write(to: &mut impl Write, line: &Line) -> io::Result<()> {
    serde_json::to_writer(&mut *to, line)?;
    to.write_all(b"\n")
}

/// Reads a history.
///
/// # Errors
/// If the reader fails, or a line cannot be parsed; the message then has the line number.
pub fn read(from: impl BufRead) -> Result<Vec<Line>, String> {
    let parse = |(at, text): (usize, io::Result<String>)| {
        let text = text.map_err(|e| e.to_string())?;
        serde_json::from_str(&text).map_err(|e| format!("line {}: {e}", at + 1))
    };
    from.lines().enumerate().map(parse).collect()
}

/// Checks a history against all oracles.
///
/// # Errors
/// The first violation.
pub fn judge(lines: &[Line]) -> Result<Tally, GuaranteeViolation> {
    let Some((_, Entry::Run(setup))) = lines.first() else {
        return Err(breach(lines, 0, "history", "the first line is not a `run` entry"));
    };
    let mut book = ClientHarness::new(&setup.clients);
    book.tracker.clustered = setup.clustered;
    let mut tally = Tally::default();
    let mut time = 0;
    for (number, (at, entry)) in lines.iter().enumerate().skip(1) {
        if *at < time {
            return Err(breach(lines, number, "history", "the time is earlier than on the previous line"));
        }
        time = *at;
        match entry {
            Entry::Run(_) => return Err(breach(lines, number, "history", "unexpected second `run` entry")),
            Entry::Publication(publication) => {
                if publication.uid as usize != book.tracker.publications.len() {
                    return Err(breach(lines, number, "history", "publication uid is out of sequence"));
                }
                book.tracker.publications.push(publication.clone());
            }
            Entry::Fact(fact) => {
                if let Err(how) = check_references(fact, &book) {
                    return Err(breach(lines, number, "history", how));
                }
                book.note(*at, fact.clone());
            }
            Entry::Fault(_) => {}
            Entry::StoreTrouble(_) => {
                book.tracker.now = *at;
                book.tracker.harm();
            }
            Entry::Broken(promise, how) => return Err(breach(lines, number, promise, how)),
            Entry::AtRest(drops) => {
                book.tracker.now = *at;
                let rest = book.observed_final_state(drops);
                book.at_rest(&rest);
                tally.rests += 1;
            }
        }
        if let Some((promise, how)) = book.breach() {
            return Err(breach(lines, number, promise, how));
        }
    }
    tally.count(&book);
    Ok(tally)
}

impl Tally {
    fn count(&mut self, book: &ClientHarness) {
        let tracker = &book.tracker;
        self.acknowledged = tracker.publications.iter().filter(|p| p.acked_at.is_some()).count();
        self.crashes = tracker.crashes;
        let fully_known = |s: &&crate::tracker::SessionFacts| s.online && !s.subscriptions_unknown;
        self.whole_sessions = tracker.sessions.iter().filter(fully_known).count();
        for (_, fact) in &book.facts {
            match fact {
                Fact::Delivered(d) => {
                    self.deliveries += 1;
                    self.wills +=
                        usize::from(d.uid.is_some_and(|uid| tracker.publications[uid as usize].will));
                }
                Fact::Connected { present: true, .. } => self.resumed += 1,
                _ => {}
            }
        }
    }
}

/// Checks that a fact refers only to declared clients and publications, because a history can come from any source.
fn check_references(fact: &Fact, book: &ClientHarness) -> Result<(), &'static str> {
    let subject = Subject::of(fact);
    if subject.client.is_some_and(|client| client >= book.clients.len()) {
        return Err("unknown client");
    }
    // A delivery of an unknown publication is a broker bug, which an oracle reports.
    let delivered = matches!(fact, Fact::Delivered(_));
    if !delivered && subject.uid.is_some_and(|uid| uid as usize >= book.tracker.publications.len()) {
        return Err("unknown publication");
    }
    Ok(())
}

/// The client and publication that a fact refers to.
#[derive(Clone, Copy, Debug, Default)]
struct Subject {
    client: Option<usize>,
    uid: Option<Uid>,
}

impl Subject {
    fn of(fact: &Fact) -> Subject {
        let (client, uid) = match fact {
            Fact::ConnectSent { client, will, .. } => (client, *will),
            Fact::PublishSent { client, uid, .. }
            | Fact::PublishAcked { client, uid, .. }
            | Fact::PublishDone { client, uid }
            | Fact::PublishForgotten { client, uid } => (client, Some(*uid)),
            Fact::Delivered(delivery) => (&delivery.client, delivery.uid),
            Fact::Connected { client, .. }
            | Fact::Refused { client, .. }
            | Fact::Goodbye { client, .. }
            | Fact::Ended { client, .. }
            | Fact::Overtaken { client, .. }
            | Fact::EndWaits { client, .. }
            | Fact::LateConnect { client, .. }
            | Fact::SubscribeSent { client, .. }
            | Fact::Subscribed { client, .. }
            | Fact::UnsubscribeSent { client, .. }
            | Fact::Unsubscribed { client, .. }
            | Fact::AuthDecided { client, .. }
            | Fact::AuthSpoiled { client, .. }
            | Fact::AuthContinued { client, .. }
            | Fact::Reauthenticated { client, .. } => (client, None),
            Fact::ClockSet { .. } | Fact::Crashed { .. } | Fact::Restarted | Fact::Calm | Fact::AllGone => {
                return Subject::default();
            }
        };
        Subject { client: Some(*client), uid }
    }
}

/// Builds the report of a violation at index `line`, and collects the related lines up to it.
fn breach(lines: &[Line], line: usize, promise: &str, how: &str) -> GuaranteeViolation {
    let mut concerned = Vec::new();
    let mut uids = uids_in(how);
    let mut clients = numbers_after("client ", how);
    if let Some((_, Entry::Fact(fact))) = lines.get(line) {
        let subject = Subject::of(fact);
        uids.extend(subject.uid);
        clients.extend(subject.client.map(|client| client as u32));
    }
    for (number, (_, entry)) in lines.iter().enumerate().take(line + 1) {
        let is_related = match entry {
            Entry::Publication(publication) => uids.contains(&publication.uid),
            Entry::Fact(fact @ (Fact::Crashed { .. } | Fact::Restarted)) => {
                !concerned.is_empty() && Subject::of(fact).client.is_none()
            }
            Entry::Fact(fact) => {
                let subject = Subject::of(fact);
                let of_client = subject.client.is_some_and(|client| clients.contains(&(client as u32)));
                // Connection and subscription events show what a client was doing when it missed a message.
                let is_session_event = subject.uid.is_none() || matches!(fact, Fact::ConnectSent { .. });
                subject.uid.is_some_and(|uid| uids.contains(&uid)) || of_client && is_session_event
            }
            Entry::StoreTrouble(_) => !concerned.is_empty(),
            Entry::Run(_) | Entry::Fault(_) | Entry::Broken(..) | Entry::AtRest(_) => number == line,
        };
        if is_related {
            concerned.push(number);
        }
    }
    GuaranteeViolation { promise: promise.to_owned(), how: how.to_owned(), line, concerned }
}

/// The publications that an oracle's message mentions.
fn uids_in(how: &str) -> Vec<Uid> {
    ["uid: ", "uid: Some(", "will ", "publication "]
        .iter()
        .flat_map(|name| numbers_after(name, how))
        .collect()
}

/// The numbers that directly follow each occurrence of `name` in `text`.
fn numbers_after(name: &str, text: &str) -> Vec<u32> {
    let digits = |rest: &str| rest.chars().take_while(char::is_ascii_digit).collect::<String>();
    text.split(name).skip(1).filter_map(|rest| digits(rest).parse().ok()).collect()
}

impl GuaranteeViolation {
    /// Formats the violation with its related history lines, or the last of them if there are many.
    #[must_use]
    pub fn story(&self, lines: &[Line]) -> String {
        let mut story = format!("{self}\n");
        let omitted = self.concerned.len().saturating_sub(MAX_REPORTED_LINES);
        if omitted > 0 {
            story.push_str(&format!("({omitted} earlier related lines omitted)\n"));
        }
        for number in &self.concerned[omitted..] {
            let (at, entry) = &lines[*number];
            story.push_str(&format!("line {:>7} {:>10.3} s {entry:?}\n", number + 1, *at as f64 / 1e6));
        }
        story
    }
}

impl fmt::Display for GuaranteeViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (line {}): {}", self.promise, self.line + 1, self.how)
    }
}
