//! `mast trace`, `mast publish` and `mast request`: a tenant's traffic, through the admin API.

use super::{Access, TenantArg, escape, parse, print, show};
use crate::cli::{Failure, prints_to_terminal};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use mast_api::history::StoredMessage;
use mast_api::publish::NewMessage;
use mast_api::traces::{PacketSummary, TraceView};
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub struct TraceArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    /// The client ID. The client need not be connected yet.
    client: String,
    /// How long to trace, up to 1h.
    #[arg(long = "for", value_name = "DURATION", default_value = "60s", value_parser = super::args::seconds)]
    seconds: u64,
    /// Stop the client's trace, which otherwise outlives this command.
    #[arg(long)]
    stop: bool,
}

pub fn trace(args: TraceArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let path = format!("{}/traces/{}", args.scope.base(&job)?, escape(&args.client));
    if args.stop {
        return job.client.send("DELETE", &path, &()).map(drop);
    }
    job.client.send("POST", &format!("{path}?seconds={}", args.seconds), &())?;
    eprintln!("tracing for {} s", args.seconds);
    let mut shown = BTreeMap::<Option<String>, u64>::new();
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let trace: TraceView = job.client.read(&path)?;
        for item in &trace.items {
            let PacketSummary { number, node, at, direction, packet, detail } = parse(item)?;
            let last = shown.entry(node).or_default();
            let Some(skipped) = number.checked_sub(*last + 1) else { continue };
            if skipped > 0 {
                eprintln!("skipped {skipped} packets that arrived too fast to show");
            }
            *last = number;
            let [direction, name, detail] = [direction, packet, detail].map(|text| show::text_cell(&text));
            let line = if job.json {
                format!("{item}\n")
            } else {
                format!("{} {direction:3} {name:11} {detail}\n", mast_base::timestamp::rfc3339(at))
            };
            print(line.as_bytes())?;
        }
        if !trace.running {
            return Ok(());
        }
    }
}

#[derive(Debug, Args)]
pub struct PublishArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    /// The topic.
    topic: String,
    /// The payload.
    #[arg(allow_negative_numbers = true)]
    payload: String,
    /// 0, 1 or 2.
    #[arg(short, long, default_value_t = 1)]
    qos: u8,
    /// Retain the message.
    #[arg(short, long)]
    retain: bool,
}

pub fn publish(args: PublishArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let PublishArgs { scope, topic, payload, qos, retain, .. } = args;
    let effect = if retain && payload.is_empty() { ", which deletes its retained message" } else { "" };
    let sentence = format!("published 1 message to {topic}{effect}");
    let body = NewMessage { topic, payload, qos: Some(qos), retain, ..NewMessage::default() };
    job.change("POST", &format!("{}/publish", scope.base(&job)?), &body, sentence)
}

#[derive(Debug, Args)]
pub struct RequestArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    /// The command's topic.
    topic: String,
    /// The payload.
    #[arg(allow_negative_numbers = true)]
    payload: String,
    /// The topic of the reply. Default: TOPIC/reply.
    #[arg(long, value_name = "TOPIC")]
    response_topic: Option<String>,
    /// How long to wait, up to 25s. The command expires after the same time.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = super::args::seconds)]
    timeout: u64,
    /// Also accept a reply without Correlation Data, such as that of an MQTT 3 device.
    #[arg(long)]
    uncorrelated: bool,
}

pub fn request(args: RequestArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let RequestArgs { scope, topic, payload, response_topic, timeout, uncorrelated, .. } = args;
    let path = format!("{}/request?timeout={timeout}&uncorrelated={uncorrelated}", scope.base(&job)?);
    let body = NewMessage { topic, payload, response_topic, ..NewMessage::default() };
    let reply = job.client.send("POST", &path, &body)?;
    if job.json {
        return job.show(&reply);
    }
    let payload = STANDARD.decode(parse::<StoredMessage>(&reply)?.payload);
    let mut payload =
        payload.map_err(|error| Failure::new(format!("invalid payload in the response: {error}")))?;
    if prints_to_terminal() {
        payload.push(b'\n');
    }
    print(&payload)
}
