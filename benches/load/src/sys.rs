//! System calls: epoll, sockets, clocks, signals and `/proc`.
#![expect(unsafe_code, reason = "the exact system calls are part of what is measured")]

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::ptr;

/// One millisecond in nanoseconds, the unit of all times in this crate.
pub const MILLISECOND: u64 = 1_000_000;
/// One second in nanoseconds.
pub const SECOND: u64 = 1_000_000_000;

pub const READABLE: u32 = libc::EPOLLIN as u32;
pub const WRITABLE: u32 = libc::EPOLLOUT as u32;
pub const PEER_CLOSED: u32 = libc::EPOLLRDHUP as u32;
pub const FAILED: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;

const MAX_EVENTS: usize = 1024;
const ADDRESS_LEN: libc::socklen_t = size_of::<libc::sockaddr_in>() as libc::socklen_t;
const SOCKET_FLAGS: i32 = libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;

fn check(result: i32) -> io::Result<i32> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

#[inline]
fn read_clock(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes. It stays zero if the clock's process has ended.
    unsafe { libc::clock_gettime(clock, &mut time) };
    time.tv_sec as u64 * SECOND + time.tv_nsec as u64
}

/// Monotonic time.
#[inline]
pub fn now_ns() -> u64 {
    read_clock(libc::CLOCK_MONOTONIC)
}

pub fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// Raises the limit on open files as far as permitted, up to 200,000, and turns off timer slack.
pub fn prepare_process() {
    const OPEN_FILES: libc::rlim_t = 200_000;
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointers refer to live locals, and PR_SET_TIMERSLACK takes only integers.
    unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit);
        let raised = libc::rlimit {
            rlim_cur: OPEN_FILES.max(limit.rlim_cur),
            rlim_max: OPEN_FILES.max(limit.rlim_max),
        };
        if libc::setrlimit(libc::RLIMIT_NOFILE, &raised) != 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
        }
        libc::prctl(libc::PR_SET_TIMERSLACK, 1usize, 0usize, 0usize, 0usize);
    }
}

/// Sends a signal to one process. Ids that would address a process group are ignored.
pub fn kill(pid: i32, signal: i32) {
    if pid > 0 {
        // SAFETY: takes only integers.
        unsafe { libc::kill(pid, signal) };
    }
}

/// A level-triggered epoll instance.
pub struct Epoll {
    fd: OwnedFd,
    events: Vec<libc::epoll_event>,
}

impl Epoll {
    pub fn new() -> io::Result<Self> {
        // SAFETY: the descriptor is new, so it has no other owner.
        let fd = unsafe { OwnedFd::from_raw_fd(check(libc::epoll_create1(libc::EPOLL_CLOEXEC))?) };
        Ok(Self { fd, events: vec![libc::epoll_event { events: 0, u64: 0 }; MAX_EVENTS] })
    }

    fn control(&self, operation: i32, socket: &Socket, events: u32, token: usize) {
        let mut event = libc::epoll_event { events, u64: token as u64 };
        // SAFETY: both descriptors are open, and `event` outlives the call.
        unsafe { libc::epoll_ctl(self.fd.as_raw_fd(), operation, socket.raw(), &mut event) };
    }

    pub fn add(&self, socket: &Socket, events: u32, token: usize) {
        self.control(libc::EPOLL_CTL_ADD, socket, events, token);
    }

    pub fn modify(&self, socket: &Socket, events: u32, token: usize) {
        self.control(libc::EPOLL_CTL_MOD, socket, events, token);
    }

    /// Returns the number of events that [`Self::event`] then provides.
    pub fn wait(&mut self, timeout_ns: u64) -> usize {
        let timeout =
            libc::timespec { tv_sec: (timeout_ns / SECOND) as _, tv_nsec: (timeout_ns % SECOND) as _ };
        // SAFETY: the kernel writes at most `events.len()` entries, and the signal mask may be null.
        let count = unsafe {
            libc::syscall(
                libc::SYS_epoll_pwait2,
                self.fd.as_raw_fd(),
                self.events.as_mut_ptr(),
                self.events.len() as i32,
                &raw const timeout,
                ptr::null::<libc::sigset_t>(),
                0usize,
            )
        };
        count.max(0) as usize
    }

    /// Flags and token of an event from the last wait.
    #[inline]
    pub fn event(&self, index: usize) -> (u32, usize) {
        let event = self.events[index];
        (event.events, event.u64 as usize)
    }
}

fn raw_address(address: SocketAddrV4) -> libc::sockaddr_in {
    libc::sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr: u32::from(*address.ip()).to_be() },
        sin_zero: [0; 8],
    }
}

/// A non-blocking TCP socket. Connections have `TCP_NODELAY` set.
pub struct Socket(OwnedFd);

impl Socket {
    fn new() -> io::Result<Self> {
        // SAFETY: the descriptor is new, so it has no other owner.
        Ok(Self(unsafe {
            OwnedFd::from_raw_fd(check(libc::socket(libc::AF_INET, libc::SOCK_STREAM | SOCKET_FLAGS, 0))?)
        }))
    }

    #[inline]
    fn raw(&self) -> i32 {
        self.0.as_raw_fd()
    }

    fn set_option<T>(&self, level: i32, name: i32, value: T) {
        // SAFETY: the pointer and the length describe `value`.
        unsafe { libc::setsockopt(self.raw(), level, name, (&raw const value).cast(), size_of::<T>() as _) };
    }

    fn bind(&self, address: SocketAddrV4) -> io::Result<()> {
        let address = raw_address(address);
        // SAFETY: the pointer and the length describe `address`.
        check(unsafe { libc::bind(self.raw(), (&raw const address).cast(), ADDRESS_LEN) }).map(drop)
    }

    /// Starts to connect. The socket becomes writable when the attempt ends.
    pub fn connect(target: SocketAddrV4, source: Option<Ipv4Addr>) -> io::Result<Self> {
        let socket = Self::new()?;
        socket.set_option(libc::IPPROTO_TCP, libc::TCP_NODELAY, 1i32);
        if let Some(source) = source {
            socket.set_option(libc::IPPROTO_IP, libc::IP_BIND_ADDRESS_NO_PORT, 1i32);
            socket.bind(SocketAddrV4::new(source, 0))?;
        }
        let address = raw_address(target);
        // SAFETY: the pointer and the length describe `address`.
        match check(unsafe { libc::connect(socket.raw(), (&raw const address).cast(), ADDRESS_LEN) }) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
            _ => Ok(socket),
        }
    }

    /// Listens on 127.0.0.1.
    pub fn listen(port: u16) -> io::Result<Self> {
        let socket = Self::new()?;
        socket.set_option(libc::SOL_SOCKET, libc::SO_REUSEADDR, 1i32);
        socket.bind(SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
        // SAFETY: takes only integers.
        check(unsafe { libc::listen(socket.raw(), 4096) })?;
        Ok(socket)
    }

    pub fn accept(&self) -> io::Result<Self> {
        // SAFETY: the peer address may be null. The descriptor is new, so it has no other owner.
        let socket = Self(unsafe {
            OwnedFd::from_raw_fd(check(libc::accept4(
                self.raw(),
                ptr::null_mut(),
                ptr::null_mut(),
                SOCKET_FLAGS,
            ))?)
        });
        socket.set_option(libc::IPPROTO_TCP, libc::TCP_NODELAY, 1i32);
        Ok(socket)
    }

    #[inline]
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        // SAFETY: the pointer and the length describe `buffer`.
        let count = unsafe { libc::recv(self.raw(), buffer.as_mut_ptr().cast(), buffer.len(), 0) };
        usize::try_from(count).map_err(|_| io::Error::last_os_error())
    }

    /// Sends `bytes[*written..]` and advances `written`. On success both are reset.
    #[inline]
    pub fn send_all(&self, bytes: &mut Vec<u8>, written: &mut usize) -> io::Result<()> {
        while *written < bytes.len() {
            let rest = &bytes[*written..];
            // SAFETY: the pointer and the length describe `rest`.
            let count =
                unsafe { libc::send(self.raw(), rest.as_ptr().cast(), rest.len(), libc::MSG_NOSIGNAL) };
            *written += usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
        }
        bytes.clear();
        *written = 0;
        Ok(())
    }

    /// Closes with RST, which leaves no TIME_WAIT entry.
    pub fn abort(self) {
        self.set_option(libc::SOL_SOCKET, libc::SO_LINGER, libc::linger { l_onoff: 1, l_linger: 0 });
    }
}

/// Resource use, summed over processes. A process that has ended counts as zero.
#[derive(Default, Clone, Copy, Debug)]
pub struct Usage {
    /// User and system time of all threads, with nanosecond resolution.
    pub cpu_s: f64,
    pub resident_kib: u64,
    pub peak_resident_kib: u64,
    pub threads: u64,
}

impl Usage {
    pub fn of(pids: &[i32]) -> Self {
        let mut usage = Self::default();
        for &pid in pids {
            let mut clock = 0;
            // SAFETY: `clock` is valid for writes.
            if unsafe { libc::clock_getcpuclockid(pid, &mut clock) } == 0 {
                usage.cpu_s += seconds(read_clock(clock));
            }
            for line in std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default().lines() {
                let mut words = line.split_whitespace();
                let total = match words.next() {
                    Some("VmRSS:") => &mut usage.resident_kib,
                    Some("VmHWM:") => &mut usage.peak_resident_kib,
                    Some("Threads:") => &mut usage.threads,
                    _ => continue,
                };
                *total += words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
            }
        }
        usage
    }

    pub fn resident_mib(&self) -> f64 {
        self.resident_kib as f64 / 1024.0
    }

    pub fn peak_resident_mib(&self) -> f64 {
        self.peak_resident_kib as f64 / 1024.0
    }

    /// Growth of resident memory since `earlier`, in bytes per item.
    pub fn bytes_per(&self, earlier: &Self, items: u64) -> f64 {
        (self.resident_kib as f64 - earlier.resident_kib as f64) * 1024.0 / items.max(1) as f64
    }

    /// CPU time since `earlier`, in seconds per million items.
    pub fn cpu_per_million(&self, earlier: &Self, items: u64) -> f64 {
        (self.cpu_s - earlier.cpu_s) / items as f64 * 1e6
    }
}

/// False for a zombie too.
pub fn is_running(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z"))
}

pub fn own_cpu_s() -> f64 {
    seconds(read_clock(libc::CLOCK_PROCESS_CPUTIME_ID))
}

/// Busy time of all CPU cores, including steal, with a resolution of 10 ms.
pub fn machine_cpu_s() -> f64 {
    const IDLE_COLUMNS: [usize; 2] = [3, 4];
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let columns = stat.split_whitespace().skip(1).take(8).enumerate();
    let busy = columns.filter(|(column, _)| !IDLE_COLUMNS.contains(column));
    busy.filter_map(|(_, ticks)| ticks.parse::<f64>().ok()).sum::<f64>() / 100.0
}
