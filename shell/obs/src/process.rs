//! The process's metrics and resource limits, read from /proc.

use super::metrics::{Metrics, Samples};

/// Clock ticks per second in /proc/self/stat. Linux fixes this at 100 for user space.
const TICKS_PER_SECOND: f64 = 100.0;

/// Registers build and process metrics.
pub fn register(metrics: &Metrics, node: &str) {
    let node = node.to_owned();
    metrics.register(move |samples| {
        let labels = &[("version", env!("CARGO_PKG_VERSION")), ("node", node.as_str())];
        samples.gauge("mast_build_info", "Constant 1; version and node's name are in the labels.", labels, 1);
        samples.counter(
            "mast_log_lines_dropped_total",
            "Log lines that were dropped because the reader of standard error did not keep up.",
            &[],
            crate::log_output::dropped_lines(),
        );
        process(samples);
    });
}

/// The addresses of the code that contains `address`, with the constants and relocation tables before it.
pub(super) fn mapping_of(address: usize) -> Option<std::ops::Range<usize>> {
    find_code(&std::fs::read_to_string("/proc/self/maps").ok()?, address)
}

/// Of the read-only data, only the start of the file is included. The loader has written to a later part.
fn find_code(maps: &str, address: usize) -> Option<std::ops::Range<usize>> {
    let mut head = 0..0;
    let mut head_path = "";
    for line in maps.lines() {
        let Some((fields, path)) = line.split_once(" /") else { continue };
        let (range, attributes) = fields.split_once(' ')?;
        let (start, end) = range.split_once('-')?;
        let mut range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        if attributes.starts_with("r--p 00000000 ") {
            head = range;
            head_path = path;
        } else if attributes.starts_with("r-xp ") && range.contains(&address) {
            if head_path == path && head.end == range.start {
                range.start = head.start;
            }
            return Some(range);
        }
    }
    None
}

/// Writes the process metrics. A value that cannot be read is omitted rather than reported as zero.
fn process(samples: &mut Samples) {
    if let Some(bytes) = status_bytes("VmSize:") {
        samples.gauge("process_virtual_memory_bytes", "Virtual memory.", &[], bytes);
    }
    if let Some(threads) = stat_field(20) {
        samples.gauge("process_threads", "Threads.", &[], threads);
    }
    if let Some(start) = start_time() {
        samples.gauge("process_start_time_seconds", "Start time since the epoch.", &[], start);
    }
    if let Some(bytes) = resident_bytes() {
        for name in ["mast_process_resident_memory_bytes", "process_resident_memory_bytes"] {
            samples.gauge(name, "Resident memory.", &[], bytes);
        }
    }
    if let Some(seconds) = cpu_seconds() {
        for name in ["mast_process_cpu_seconds_total", "process_cpu_seconds_total"] {
            samples.counter_f64(name, "CPU time, user and system.", &[], seconds);
        }
    }
    if let Ok(count) = std::fs::read_dir("/proc/self/fd").map(Iterator::count) {
        for name in ["mast_process_open_files", "process_open_fds"] {
            samples.gauge(name, "Open files.", &[], count as u64);
        }
    }
    if let Some(limit) = open_file_limit() {
        for name in ["mast_process_max_files", "process_max_fds"] {
            samples.gauge(name, "Limit on open files.", &[], limit);
        }
    }
}

/// Resident memory of this process in bytes.
pub fn resident_bytes() -> Option<u64> {
    status_bytes("VmRSS:")
}

/// Resident memory that no file backs, in bytes. The kernel cannot reclaim it.
pub fn private_bytes() -> Option<u64> {
    status_bytes("RssAnon:").or_else(resident_bytes)
}

fn status_bytes(name: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|l| l.strip_prefix(name))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kb| kb * 1024)
}

/// A field of /proc/self/stat, numbered as in proc(5).
fn stat_field(number: usize) -> Option<u64> {
    // The second field is the program's name in parentheses, and may contain any character.
    std::fs::read_to_string("/proc/self/stat")
        .ok()?
        .rsplit_once(')')?
        .1
        .split_whitespace()
        .nth(number - 3)?
        .parse()
        .ok()
}

fn cpu_seconds() -> Option<f64> {
    Some((stat_field(14)? + stat_field(15)?) as f64 / TICKS_PER_SECOND)
}

/// The machine's number of CPUs, and the time that other processes have used on them in microseconds.
pub fn others_cpu() -> Option<(usize, u64)> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let mut lines = stat.lines().filter(|line| line.starts_with("cpu"));
    // User, nice and system time; then idle and waiting time; then that of interrupts.
    let ticks =
        lines.next()?.split_whitespace().skip(1).take(7).map(|field| field.parse::<u64>().unwrap_or(0));
    let busy: u64 = ticks.enumerate().filter(|(at, _)| ![3, 4].contains(at)).map(|(_, ticks)| ticks).sum();
    Some((
        lines.count(),
        busy.saturating_sub(stat_field(14)? + stat_field(15)?) * (1e6 / TICKS_PER_SECOND) as u64,
    ))
}

fn start_time() -> Option<u64> {
    let boot: u64 = std::fs::read_to_string("/proc/stat")
        .ok()?
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .parse()
        .ok()?;
    Some(boot + stat_field(22)? / TICKS_PER_SECOND as u64)
}

/// The soft limit on open files.
pub fn open_file_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

/// The memory that this process may use, in bytes: the tightest limit of its control groups (version 2 or 1),
/// or the machine's memory.
pub fn memory_budget() -> Option<u64> {
    budget_in(|path| std::fs::read_to_string(path).ok())
}

fn budget_in(read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let number = |path: &str| read(path)?.trim().parse::<u64>().ok();
    let info = read("/proc/meminfo")?;
    let total = info.lines().find_map(|l| l.strip_prefix("MemTotal:"))?;
    let total: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    let mut budget = total * 1024;
    // The file that names the groups: "0::/path" for version 2, "n:memory:/path" for version 1.
    for line in read("/proc/self/cgroup").unwrap_or_default().lines() {
        let (root, files, path) = match line.split_once("::") {
            // Above `memory.high`, the kernel throttles the process.
            Some((_, path)) => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], path),
            None => match line.split_once(":memory:") {
                Some((_, path)) => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], path),
                None => continue,
            },
        };
        // The limits of all parent groups apply too.
        let mut path = path.trim_end_matches('/');
        loop {
            budget = files
                .iter()
                .filter_map(|file| number(&format!("{root}{path}/{file}")))
                .fold(budget, u64::min);
            match path.rsplit_once('/') {
                Some((above, _)) => path = above,
                None => break,
            }
        }
    }
    Some(budget)
}

/// Raises the limit on open files as far as allowed, and disables core dumps, which would contain passwords and messages.
/// Failures are logged.
pub fn limit_resources() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let files = getrlimit(Resource::Nofile);
    let wanted = Rlimit { current: files.maximum, maximum: files.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, wanted) {
        mast_base::warn!(%error, "the limit on open files could not be raised");
    }
    let cores = getrlimit(Resource::Core);
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: cores.maximum }) {
        mast_base::warn!(%error, "core dumps could not be turned off");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_includes_the_start_of_its_file_but_no_relocated_data() {
        let maps = "1000-2000 r--p 00000000 08:01 7 /mast\n\
                    2000-3000 r-xp 00001000 08:01 7 /mast\n\
                    3000-4000 r--p 00002000 08:01 7 /mast\n\
                    4000-5000 r-xp 00003000 08:01 7 /mast\n\
                    5000-6000 r--p 00000000 08:01 8 /other\n\
                    6000-7000 r-xp 00000000 08:01 9 /library\n";
        assert_eq!(find_code(maps, 0x2000), Some(0x1000..0x3000));
        assert_eq!(find_code(maps, 0x3000), None);
        assert_eq!(find_code(maps, 0x4000), Some(0x4000..0x5000));
        assert_eq!(find_code(maps, 0x6000), Some(0x6000..0x7000));
    }

    #[test]
    fn the_memory_budget_is_no_more_than_the_machine_has() {
        let budget = memory_budget().unwrap_or_default();
        assert!(budget > 16 << 20 && resident_bytes().is_some_and(|r| r < budget), "{budget}");
    }

    #[test]
    fn build_memory_cpu_and_file_metrics_are_reported() {
        let metrics = Metrics::default();
        register(&metrics, "n1");
        let text = metrics.render();
        for name in [
            "mast_build_info{version=",
            "mast_process_resident_memory_bytes ",
            "mast_process_cpu_seconds_total ",
            "mast_process_open_files ",
            "mast_process_max_files ",
        ] {
            assert!(text.contains(name), "{name} is missing in {text}");
        }
    }

    #[test]
    fn the_memory_budget_is_the_lowest_hard_or_soft_limit_of_any_parent_group() {
        let files = [
            ("/proc/meminfo", "MemTotal: 4096 kB"),
            ("/proc/self/cgroup", "0::/a/b"),
            ("/sys/fs/cgroup/a/b/memory.max", "3000"),
            ("/sys/fs/cgroup/a/b/memory.high", "max"),
            ("/sys/fs/cgroup/a/memory.high", "2000"),
        ];
        let read =
            |path: &str| files.iter().find(|(own, _)| *own == path).map(|(_, text)| format!("{text}\n"));
        assert_eq!(super::budget_in(read), Some(2000));
    }
}
