//! `mast sub`: subscribes and prints messages, and reconnects if the connection is lost.

use std::{
    collections::{BTreeMap, HashMap},
    io::Write,
    pin::Pin,
    time::Duration,
};

use clap::Args;
use mast_core::{
    codec::{FiltersBuf, NamesBuf, Packet, Publish, Reason, SubOptions, Subscribe, Unsubscribe},
    message::QoS,
    topic::matches,
};

use super::{
    ClientError, EXIT_TIMEOUT,
    args::{ClientArgs, Target},
    format::{self, Output},
    link::{Event, Link, explain, parse, qos},
    properties::{self, PacketProps},
};

/// The pause between attempts to reconnect.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// Queued acknowledgements are sent once they reach this size, even during a burst.
const ACK_FLUSH_BYTES: usize = 4096;

#[derive(Debug, Clone, Args)]
#[command(disable_help_flag = true)]
pub struct SubArgs {
    #[command(flatten)]
    pub client: ClientArgs,
    /// Exit after this many messages.
    #[arg(short = 'C', value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after this many seconds, with exit code 27.
    #[arg(short = 'W', value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    wait: Option<u64>,
    /// Exit when the subscriptions are acknowledged.
    #[arg(short = 'E')]
    exit_after_subscribe: bool,
    /// Format of a message: text with %t %p %q %r %l %m %x %X %j %J %I %U and others, @Y @m @d @H @M @S (UTC), \n.
    #[arg(short = 'F', value_name = "FORMAT", allow_hyphen_values = true)]
    format: Option<String>,
    /// Do not print a newline after each message.
    #[arg(short = 'N')]
    no_line_feed: bool,
    /// Skip retained messages.
    #[arg(short = 'R')]
    skip_retained: bool,
    /// Print retained messages only, and exit at the first non-retained message.
    #[arg(long)]
    retained_only: bool,
    /// Remove each retained message that arrives from the broker.
    #[arg(long)]
    remove_retained: bool,
    /// Leave the retain flag as it was published (MQTT 5).
    #[arg(long)]
    retain_as_published: bool,
    /// When to get retained messages: always, new or never (MQTT 5).
    #[arg(long, value_parser = ["always", "new", "never"], default_value = "always")]
    retain_handling: String,
    /// Skip messages of these topics.
    #[arg(short = 'T', long = "filter-out", value_name = "FILTER")]
    filter_out: Vec<String>,
    /// Unsubscribe from these filters first.
    #[arg(short = 'U', long = "unsubscribe", value_name = "FILTER")]
    unsubscribe: Vec<String>,
    /// Print the topic before the message.
    #[arg(short, long)]
    verbose: bool,
    /// The output is a terminal, which messages must not control.
    #[arg(skip)]
    pub is_terminal: bool,
}

/// How a connection ended without a fatal error.
#[derive(PartialEq, Eq)]
enum End {
    Done,
    /// The connection was lost, so the client reconnects.
    Lost,
}

struct Session<'a, W> {
    args: &'a SubArgs,
    props: &'a PacketProps,
    output: &'a Output,
    out: &'a mut W,
    printed: &'a mut u64,
    /// QoS 2 messages between PUBLISH and PUBREL.
    awaiting_release: BTreeMap<u16, Vec<u8>>,
    aliases: HashMap<u16, String>,
    /// The number of outstanding SUBACK and UNSUBACK packets.
    pending_acks: u32,
    next_removal_id: u16,
}

/// Prints messages to `out` until an exit condition is met or `stop` completes.
pub async fn run(
    mut args: SubArgs,
    out: &mut impl Write,
    stop: impl Future<Output = ()>,
) -> Result<(), ClientError> {
    let target = args.client.normalise()?;
    if args.client.topics.is_empty() && args.unsubscribe.is_empty() {
        return Err(ClientError::usage("a topic is needed: -t, -L, or -U"));
    }
    let props = properties::parse(&args.client.properties)?;
    let format = args.format.as_deref().map(format::parse).transpose()?;
    let output = Output {
        format,
        verbose: args.verbose,
        line_feed: !args.no_line_feed,
        is_terminal: args.is_terminal,
    };
    let wait = args.wait.map(Duration::from_secs);
    let work = reconnecting(&args, &target, &props, &output, out, stop);
    match wait {
        None => work.await,
        Some(limit) => tokio::time::timeout(limit, work)
            .await
            .unwrap_or_else(|_| Err(ClientError { message: "timed out".to_owned(), code: EXIT_TIMEOUT })),
    }
}

async fn reconnecting(
    args: &SubArgs,
    target: &Target,
    props: &PacketProps,
    output: &Output,
    out: &mut impl Write,
    stop: impl Future<Output = ()>,
) -> Result<(), ClientError> {
    tokio::pin!(stop);
    let id = args.client.client_id("sub")?;
    let (mut printed, mut connected) = (0, false);
    loop {
        let opened = tokio::select! {
            opened = Link::open(&args.client, target, &id, props) => opened,
            () = stop.as_mut() => return Ok(()),
        };
        match opened {
            Ok(link) => {
                connected = true;
                let mut session = Session {
                    args,
                    props,
                    output,
                    out: &mut *out,
                    printed: &mut printed,
                    awaiting_release: BTreeMap::new(),
                    aliases: HashMap::new(),
                    pending_acks: 0,
                    next_removal_id: 3,
                };
                if session.run(link, stop.as_mut()).await? == End::Done {
                    return Ok(());
                }
            }
            // Retry only if the client was connected before, and the broker did not refuse it.
            Err(e) if !connected || e.code != 1 => return Err(e),
            Err(_) => {}
        }
        tokio::select! {
            () = tokio::time::sleep(RECONNECT_PAUSE) => {}
            () = stop.as_mut() => return Ok(()),
        }
    }
}

impl<W: Write> Session<'_, W> {
    async fn run(
        &mut self,
        mut link: Link,
        mut stop: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<End, ClientError> {
        self.subscribe(&mut link).await?;
        loop {
            // Output is flushed at once, or in batches during a burst. Messages are acknowledged only after that, so
            // that none is lost.
            if !link.has_packet() || link.queued() >= ACK_FLUSH_BYTES {
                self.out.flush().map_err(|e| output_error(&e))?;
                if let Err(error) = link.flush().await {
                    return Ok(self.lost(&error.message));
                }
            }
            let event = tokio::select! {
                event = link.next() => event,
                () = stop.as_mut() => {
                    return self.finish(link).await;
                }
            };
            let bytes = match event {
                Event::Packet(bytes) => bytes,
                Event::Closed(why) => return Ok(self.lost(&why)),
            };
            if self.packet(&mut link, bytes).await? {
                return self.finish(link).await;
            }
        }
    }

    /// Ends cleanly: acknowledges the printed messages and sends DISCONNECT, so that the will is not published.
    async fn finish(&mut self, mut link: Link) -> Result<End, ClientError> {
        self.out.flush().map_err(|e| output_error(&e))?;
        link.flush().await?;
        link.disconnect(&self.props.disconnect).await?;
        Ok(End::Done)
    }

    fn lost(&self, why: &str) -> End {
        if !self.args.client.quiet {
            eprintln!("mast: {why}");
        }
        End::Lost
    }

    async fn subscribe(&mut self, link: &mut Link) -> Result<(), ClientError> {
        let args = self.args;
        let too_long = |e: mast_core::codec::EncodeError| ClientError::usage(e.to_string());
        if !args.unsubscribe.is_empty() {
            let mut names = NamesBuf::new();
            for filter in &args.unsubscribe {
                names.push(filter).map_err(too_long)?;
            }
            let props = self.props.unsubscribe.as_props();
            link.send(&Packet::Unsubscribe(Unsubscribe { packet_id: 1, props, filters: names.as_names() }))
                .await?;
            self.pending_acks += 1;
        }
        if !args.client.topics.is_empty() {
            let mut options = SubOptions::new(qos(args.client.qos));
            if link.version.is_v5() {
                options.retain_as_published = args.retain_as_published;
                options.retain_handling = match args.retain_handling.as_str() {
                    "new" => 1,
                    "never" => 2,
                    _ => 0,
                };
            }
            let mut filters = FiltersBuf::new();
            for filter in &args.client.topics {
                filters.push(filter, options).map_err(too_long)?;
            }
            let props = self.props.subscribe.as_props();
            link.send(&Packet::Subscribe(Subscribe { packet_id: 2, props, filters: filters.as_filters() }))
                .await?;
            self.pending_acks += 1;
        }
        Ok(())
    }

    /// Handles one packet. Returns true if the client should exit.
    async fn packet(&mut self, link: &mut Link, bytes: Vec<u8>) -> Result<bool, ClientError> {
        match parse(&bytes, link.version)? {
            Packet::SubAck(ack) => {
                let refused: Vec<_> = ack.codes.iter().filter(|c| **c >= 0x80).collect();
                if let (Some(first), false) = (refused.first(), self.args.client.quiet) {
                    let all = if refused.len() == ack.codes.len() { "All" } else { "Some" };
                    eprintln!(
                        "{all} subscription requests were denied: {}",
                        explain(Reason(**first), ack.props)
                    );
                } else if let (Some(text), false) = (ack.props.reason_string(), self.args.client.quiet) {
                    eprintln!("mast: {}", mast_obs::log::ClientText::new(text, 256));
                }
                if let (Some(first), true) = (refused.first(), refused.len() == ack.codes.len()) {
                    return Err(ClientError { message: String::new(), code: **first });
                }
                Ok(self.acknowledged())
            }
            Packet::UnsubAck(_) => Ok(self.acknowledged()),
            Packet::Publish(message) => match message.qos {
                QoS::AtMostOnce => self.deliver(link, &message).await,
                QoS::AtLeastOnce => {
                    let done = self.deliver(link, &message).await?;
                    link.acknowledge_later(Packet::PubAck, message.packet_id)?;
                    Ok(done)
                }
                QoS::ExactlyOnce => {
                    let id = message.packet_id;
                    self.awaiting_release.entry(id).or_insert(bytes);
                    link.acknowledge_later(Packet::PubRec, id)?;
                    Ok(false)
                }
            },
            Packet::PubRel(ack) => {
                let id = ack.packet_id;
                let mut done = false;
                if let Some(bytes) = self.awaiting_release.remove(&id)
                    && let Packet::Publish(message) = parse(&bytes, link.version)?
                {
                    done = self.deliver(link, &message).await?;
                }
                link.acknowledge_later(Packet::PubComp, id)?;
                Ok(done)
            }
            Packet::ConnAck(_)
            | Packet::PubAck(_)
            | Packet::PubRec(_)
            | Packet::PubComp(_)
            | Packet::PingResp
            | Packet::Disconnect(_)
            | Packet::Auth(_)
            | Packet::Connect(_)
            | Packet::Subscribe(_)
            | Packet::Unsubscribe(_)
            | Packet::PingReq => Ok(false),
        }
    }

    /// Counts a SUBACK or UNSUBACK. Returns true if the client should exit, because of `-E`.
    fn acknowledged(&mut self) -> bool {
        self.pending_acks = self.pending_acks.saturating_sub(1);
        self.pending_acks == 0 && self.args.exit_after_subscribe
    }

    /// Prints a message, unless it is filtered out. Returns true if the client should exit.
    async fn deliver(&mut self, link: &mut Link, message: &Publish<'_>) -> Result<bool, ClientError> {
        let mut message = *message;
        let aliased;
        if let Some(alias) = message.props.topic_alias() {
            if message.topic.is_empty() {
                aliased = self.aliases.get(&alias).cloned().unwrap_or_default();
                message.topic = &aliased;
            } else {
                self.aliases.insert(alias, message.topic.to_owned());
            }
        }
        if self.args.retained_only && !message.retain {
            return Ok(true);
        }
        let skip = (self.args.skip_retained && message.retain)
            || self.args.filter_out.iter().any(|f| matches(f, message.topic));
        if skip {
            return Ok(false);
        }
        if self.args.remove_retained && message.retain {
            self.remove(link, message.topic).await?;
        }
        let written = self.output.write(self.out, &message, now());
        written.map_err(|e| output_error(&e))?;
        *self.printed += 1;
        Ok(self.args.count.is_some_and(|count| *self.printed >= count))
    }

    /// Clears a retained message.
    async fn remove(&mut self, link: &mut Link, topic: &str) -> Result<(), ClientError> {
        let packet_id = self.next_removal_id;
        self.next_removal_id = self.next_removal_id.checked_add(1).unwrap_or(3);
        let props = mast_core::codec::Props::EMPTY;
        let (qos, payload) = (QoS::AtLeastOnce, &[][..]);
        let clear = Publish { dup: false, qos, retain: true, topic, packet_id, props, payload };
        link.send(&Packet::Publish(clear)).await
    }
}

/// The error for a failed write to the output. A closed pipe ends the client without a message.
fn output_error(e: &std::io::Error) -> ClientError {
    let message = if e.kind() == std::io::ErrorKind::BrokenPipe { String::new() } else { e.to_string() };
    ClientError { message, code: 1 }
}

/// Time since 1970, for %I and %U.
#[expect(clippy::disallowed_methods, reason = "a command line client, no part of the broker")]
fn now() -> Duration {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
}
