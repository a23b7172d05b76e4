//! The scenarios of `mqload`.

mod connections;
mod offline;
mod restart;
mod retained;
mod traffic;

use crate::engine::Engine;
use crate::options::Options;
use crate::report::{Failure, Report};

/// Runs the selected scenario. After a failure, `report` holds the fields measured so far.
pub fn run(options: &Options, report: &mut Report) -> Result<(), Failure> {
    report.text("scenario", options.scenario());
    report.text("broker", options.text("label").unwrap_or_default());
    report.value("proto", options.get("proto", 5));
    let mut engine = Engine::new(options)?;
    let result = match options.scenario() {
        "conn" => connections::run(&mut engine, options, report),
        "retained" => retained::run(&mut engine, options, report),
        "offline" => offline::run(&mut engine, options, report),
        _ => traffic::run(&mut engine, options, report),
    };
    engine.disconnect_all();
    result
}

fn sleep_ns(duration: u64) {
    std::thread::sleep(std::time::Duration::from_nanos(duration));
}
