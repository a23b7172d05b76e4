//! `mast replay`: replays a recording and compares the core's output with the recorded output.

use super::Failure;
use mast_base::user_file;
use mast_core::recording::{Difference, End, FORMAT, Listing, Played, Player, Seen, input_name};
use mast_core::time::{Mono, Now};
use mast_recording::file::{Blocks, Ends, Head};
use mast_recording::trace::Trace;
use std::collections::BTreeMap;
use std::io::{self, BufReader, BufWriter, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub struct ReplayArgs {
    /// Recording file written by `mast --record DIR` (one per shard). No other file is needed.
    file: PathBuf,
    /// Stop at this time: seconds since the recording began, as shown in the trace.
    #[arg(long, value_name = "SECONDS")]
    until: Option<f64>,
    /// Print the core's input and output: packets decoded, other events in their internal form.
    #[arg(long)]
    trace: bool,
}

/// How the replay ended.
#[derive(Debug, PartialEq)]
enum Stop {
    /// The recording has an end marker.
    End(End),
    /// The time given with `--until` was reached.
    Until,
    /// The file ends after a complete step, without an end marker.
    NoEndMarker(Ends),
    /// This version cannot decode a step.
    Undecodable,
    /// The core panicked.
    Panic,
}

/// The summary that is printed after a replay.
struct Report {
    begin: Now,
    now: Now,
    steps: u64,
    inputs: BTreeMap<&'static str, u64>,
    difference: Option<Difference>,
    stop: Stop,
    /// The inputs were only listed.
    is_listed: bool,
}

/// Reads the steps of a recording.
enum Steps {
    Replayed(Box<Player>),
    /// The recording has an earlier format, or begins with the snapshot of another build.
    Listed(Listing),
}

impl Steps {
    /// Consumes the start of the first block. A snapshot is a block of its own.
    fn open(rest: &mut &[u8], head: &Head, is_same_build: bool) -> Option<Steps> {
        if head.format != FORMAT {
            return Listing::new(head.format, rest).map(Steps::Listed);
        }
        let first = *rest;
        let has_foreign_snapshot = Player::begins_later(first) && !is_same_build;
        let may_decode = !has_foreign_snapshot || head.version == env!("CARGO_PKG_VERSION");
        if may_decode
            && let Ok(Some(player)) = catch_unwind(AssertUnwindSafe(|| Player::new(rest)))
            && (!has_foreign_snapshot || rest.is_empty())
        {
            return Some(Steps::Replayed(Box::new(player)));
        }
        *rest = first;
        if has_foreign_snapshot { Listing::new(FORMAT, rest).map(Steps::Listed) } else { None }
    }

    fn step(&mut self, rest: &mut &[u8], until: Mono, see: &mut dyn FnMut(Now, Seen<'_>)) -> Option<Played> {
        match self {
            Steps::Replayed(player) => {
                player.set_until(until);
                player.step(rest, see)
            }
            Steps::Listed(listing) => listing.step(rest, until, see),
        }
    }

    /// The time and number of the last step, and the first difference.
    fn progress(&self) -> (Now, u64, Option<Difference>) {
        match self {
            Steps::Replayed(player) => (player.now(), player.steps(), player.difference()),
            Steps::Listed(listing) => (listing.now(), listing.steps(), None),
        }
    }
}

pub fn run(args: &ReplayArgs) -> Result<(), Failure> {
    let failed = |e: io::Error| Failure::new(format!("{}: {e}", args.file.display()));
    let file = user_file::Input::open(&args.file).map_err(failed)?;
    let opened = Blocks::open(BufReader::new(file)).map_err(failed)?;
    let Some((head, mut blocks)) = opened else {
        return Err(Failure::new(format!("{}: this is not a mast recording", args.file.display())));
    };
    let Head { format, version, .. } = &head;
    if !(1..=FORMAT).contains(format) {
        return Err(Failure::new(format!(
            "{}: recorded by mast {version} in format {format}, and this version reads formats up to {FORMAT}; replay it with mast {version}",
            args.file.display()
        )));
    }
    let is_same_build = head.build != 0 && head.build == mast_recording::build();
    let mut out = BufWriter::new(io::stdout().lock());
    let played = play(args, (&head, is_same_build), &mut blocks, &mut out);
    let report = match played {
        Ok(Ok(report)) => report,
        Ok(Err(ends)) => {
            let what = match ends {
                Ends::Damaged => "the file is damaged before its first step",
                Ends::Here | Ends::Cut => {
                    "it ends before its first step: the broker was killed as it began, or the file is cut off"
                }
            };
            return Err(Failure::new(format!("{}: {what}", args.file.display())));
        }
        // A closed pipe, as with `| head`, is not an error.
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
        Err(e) => return Err(failed(e)),
    };
    match out.write_all(report.text(&head, is_same_build, blocks.at).as_bytes()).and_then(|()| out.flush()) {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => return Err(failed(e)),
        Ok(()) | Err(_) => {}
    }
    if report.difference.is_some() || matches!(report.stop, Stop::Undecodable | Stop::Panic) {
        // The report has already described the failure.
        return Err(Failure::new(""));
    }
    Ok(())
}

/// Replays all blocks. The inner error means that the file ends before its first step.
fn play(
    args: &ReplayArgs,
    (head, is_same_build): (&Head, bool),
    blocks: &mut Blocks<BufReader<user_file::Input>>,
    out: &mut impl Write,
) -> io::Result<Result<Report, Ends>> {
    let first = match blocks.block()? {
        Ok(first) => first,
        Err(ends) => return Ok(Err(ends)),
    };
    let mut rest = first.as_slice();
    let Some(mut player) = Steps::open(&mut rest, head, is_same_build) else {
        let hint = if is_same_build { "" } else { "; replay it with the build that recorded it" };
        return Err(io::Error::other(format!("this version cannot decode the start of the recording{hint}")));
    };
    let (begin, ..) = player.progress();
    let until = args
        .until
        .map(Duration::try_from_secs_f64)
        .transpose()
        .map_err(|e| io::Error::other(format!("--until: {e}")))?;
    let until = until.map_or(Mono::NEVER, |until| begin.mono.after(until));
    let mut trace = args.trace.then(Trace::default);
    if let Some(trace) = &mut trace
        && let Steps::Replayed(player) = &player
    {
        for present in player.present() {
            out.write_all(trace.present(&since(begin, begin), &present).as_bytes())?;
        }
    }
    let mut inputs = BTreeMap::new();
    let mut block = rest.to_vec();
    let stop = 'all: loop {
        let mut rest = block.as_slice();
        while !rest.is_empty() {
            let mut lines = String::new();
            let mut see = |time: Now, seen: Seen<'_>| {
                match seen {
                    Seen::Input(input) => *inputs.entry(input_name(input)).or_insert(0) += 1,
                    Seen::Skipped(name) => *inputs.entry(name).or_insert(0) += 1,
                    Seen::Effect(_) | Seen::Wrote { .. } => {}
                }
                if let Some(trace) = &mut trace {
                    lines.push_str(&trace.lines(&since(begin, time), seen));
                }
            };
            let step = catch_unwind(AssertUnwindSafe(|| player.step(&mut rest, until, &mut see)));
            out.write_all(lines.as_bytes())?;
            match step {
                Ok(Some(Played::Step)) => {}
                Ok(Some(Played::Later)) => break 'all Stop::Until,
                Ok(Some(Played::End(why))) => break 'all Stop::End(why),
                Ok(None) => break 'all Stop::Undecodable,
                Err(_) => break 'all Stop::Panic,
            }
        }
        match blocks.block()? {
            Ok(next) => block = next,
            Err(ends) => break Stop::NoEndMarker(ends),
        }
    };
    let (now, steps, difference) = player.progress();
    Ok(Ok(Report {
        is_listed: matches!(player, Steps::Listed(_)),
        begin,
        now,
        steps,
        inputs,
        difference,
        stop,
    }))
}

/// Formats the seconds from `begin` to `now`.
fn since(begin: Now, now: Now) -> String {
    let micros = now.mono.micros_since(begin.mono);
    format!("{:>6}.{:06}", micros / 1_000_000, micros % 1_000_000)
}

impl Report {
    fn text(&self, head: &Head, is_same_build: bool, at: u64) -> String {
        let time = |now| since(self.begin, now).trim_start().to_owned();
        let build = if is_same_build { "this build" } else { "another build" };
        let from = mast_base::timestamp::iso(Duration::from_millis(self.begin.wall.0), false);
        let mut text = format!("recorded by mast {} ({build}) from {from}\n", head.version);
        text.push_str(&format!("played {} steps in {} s of recorded time\n", self.steps, time(self.now)));
        let inputs: Vec<_> = self.inputs.iter().map(|(kind, n)| format!("{kind} {n}")).collect();
        text.push_str(&format!(
            "inputs: {}\n",
            if inputs.is_empty() { "none".into() } else { inputs.join(", ") }
        ));
        text.push_str(&match self.stop {
            Stop::End(End::Drained) => "end: the broker was stopped\n".to_owned(),
            Stop::End(End::Full) => "end: the recording was full; the broker kept running\n".to_owned(),
            Stop::End(End::Slow) => {
                "end: the disk was too slow for the recording; the broker kept running\n".to_owned()
            }
            Stop::End(End::Stopped) => "end: the recording was stopped; the broker kept running\n".to_owned(),
            Stop::End(End::Next) => {
                "end: continued in the next file, unless the shard has outgrown the ring\n".to_owned()
            }
            Stop::Until => "end: --until\n".to_owned(),
            Stop::NoEndMarker(Ends::Here) => {
                "end: no end marker: the broker was killed or crashed, or it is still recording\n".to_owned()
            }
            Stop::NoEndMarker(Ends::Cut) => {
                format!(
                    "end: the file is cut off; played up to byte {at}, the end of the last complete block\n"
                )
            }
            Stop::NoEndMarker(Ends::Damaged) => {
                format!("end: the file is damaged from byte {at} on; played up to there\n")
            }
            Stop::Undecodable => format!("end: step {} cannot be decoded by this version\n", self.steps + 1),
            Stop::Panic => format!("end: the core panicked in step {} at {} s\n", self.steps, time(self.now)),
        });
        match self.difference {
            None if self.is_listed => {
                let cause = if head.format == FORMAT {
                    "it begins with a snapshot"
                } else {
                    "it has an earlier format"
                };
                text.push_str(&format!(
                    "not verified: {cause}, so its inputs were only listed; replay it with mast {}, whose executable has the \
                     CRC-32 {:08x}\n",
                    head.version, head.build
                ));
            }
            None => text.push_str("identical: the core's output matches the recording\n"),
            Some(Difference { step, at }) => {
                text.push_str(&format!("different: from step {step} on, at {} s\n", time(at)));
                text.push_str(if is_same_build {
                    "the same build must produce the same output: please report this\n"
                } else {
                    "only the build that made the recording must produce the same output\n"
                });
            }
        }
        text
    }
}
