//! Helpers for benchmarks: a process's CPU time and memory, and fields of `mast bench` reports.

use crate::broker::Broker;

/// Returns the broker's CPU time so far, in seconds.
pub fn cpu(broker: &Broker) -> f64 {
    cpu_of(broker.id())
}

/// Returns a process's CPU time so far, in seconds.
pub fn cpu_of(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process runs");
    let after_name = stat.rsplit(')').next().expect("a process has a name");
    let ticks = |n: usize| -> f64 {
        let field = after_name.split_whitespace().nth(n).expect("a field of stat");
        field.parse().expect("a number of ticks")
    };
    // utime and stime, in hundredths of a second.
    (ticks(11) + ticks(12)) / 100.0
}

/// Returns a process's resident memory in bytes.
pub fn rss_of(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status.lines().find(|l| l.starts_with("VmRSS:")).expect("VmRSS");
    let kb: u64 = line.split_whitespace().nth(1).and_then(|n| n.parse().ok()).expect("a number");
    kb * 1024
}

/// Returns the integer value of the first `key` after the text `from` in a JSON report of `mast bench`.
pub fn field(json: &str, from: &str, key: &str) -> u64 {
    let rest = &json[json.find(from).unwrap_or_else(|| panic!("{from} in {json}"))..];
    let at = rest.find(&format!("\"{key}\":")).unwrap_or_else(|| panic!("{key} in {json}")) + key.len() + 3;
    let digits: String = rest[at..].chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap_or_else(|_| panic!("{key} in {json}"))
}
