//! Runs one load scenario against an MQTT broker on loopback and prints one line of JSON.

use std::process::ExitCode;

use mast_load::options::Options;
use mast_load::report::Report;
use mast_load::{scenario, sys};

fn main() -> ExitCode {
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("mqload: {error}");
            return ExitCode::from(64);
        }
    };
    sys::prepare_process();
    let mut report = Report::default();
    let result = scenario::run(&options, &mut report);
    if let Err(failure) = &result {
        report.text("error", &failure.to_string());
    }
    println!("{report}");
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::from(2) }
}
