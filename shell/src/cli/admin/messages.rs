//! `mast trace`, `mast publish` and `mast request`: a tenant's traffic, through the admin API.

use super::{Access, TenantArg, escape, print, show};
use crate::cli::Failure;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::json;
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
        return job.client.send("DELETE", &path, None).map(drop);
    }
    job.client.send("POST", &format!("{path}?seconds={}", args.seconds), None)?;
    eprintln!("tracing for {} s", args.seconds);
    let mut shown = BTreeMap::<String, u64>::new();
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let trace = job.client.send("GET", &path, None)?;
        for packet in trace["items"].as_array().into_iter().flatten() {
            let (last, number) = (
                shown.entry(packet["node"].to_string()).or_default(),
                packet["number"].as_u64().unwrap_or(0),
            );
            let Some(skipped) = number.checked_sub(*last + 1) else { continue };
            if skipped > 0 {
                eprintln!("skipped {skipped} packets that arrived too fast to show");
            }
            *last = number;
            let ([direction, name, detail], at) = (
                ["direction", "packet", "detail"].map(|field| show::cell(&packet[field])),
                packet["at"].as_u64().unwrap_or(0),
            );
            let line = if job.json {
                format!("{packet}\n")
            } else {
                format!("{} {direction:3} {name:11} {detail}\n", mast_base::timestamp::rfc3339(at))
            };
            print(line.as_bytes())?;
        }
        if trace["running"] != true {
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
    let body =
        json!({ "topic": args.topic, "payload": args.payload, "qos": args.qos, "retain": args.retain });
    let effect =
        if args.retain && body["payload"] == "" { ", which deletes its retained message" } else { "" };
    job.change(
        "POST",
        &format!("{}/publish", args.scope.base(&job)?),
        Some(&body),
        format!("published 1 message to {}{effect}", args.topic),
    )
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
    let path = format!(
        "{}/request?timeout={}&uncorrelated={}",
        args.scope.base(&job)?,
        args.timeout,
        args.uncorrelated
    );
    let body = json!({ "topic": args.topic, "payload": args.payload, "response_topic": args.response_topic });
    let reply = job.client.send("POST", &path, Some(&body))?;
    if job.json {
        return job.show(&reply);
    }
    let payload = STANDARD.decode(reply["payload"].as_str().unwrap_or_default());
    let mut payload =
        payload.map_err(|error| Failure::new(format!("invalid payload in the response: {error}")))?;
    payload.push(b'\n');
    print(&payload)
}
