//! Converts the configuration to the settings that `mast-obs` uses.

use crate::{Limits, LogFormat, LogLevel, budget};
use mast_obs::http_server::ServerLimits;
use mast_obs::log::{Format, Level};
use mast_obs::memory::Thresholds;

pub fn log_level(level: LogLevel) -> Level {
    match level {
        LogLevel::Error => Level::ERROR,
        LogLevel::Warn => Level::WARN,
        LogLevel::Info => Level::INFO,
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Trace => Level::TRACE,
    }
}

pub fn log_format(format: LogFormat) -> Format {
    match format {
        LogFormat::Auto => Format::for_stderr(),
        LogFormat::Text => Format::Text,
        LogFormat::Json => Format::Json,
    }
}

pub fn memory_thresholds(limits: &Limits) -> Thresholds {
    Thresholds {
        budget: budget::bytes(limits),
        refuse_percent: limits.memory_refuse_percent,
        pause_percent: limits.memory_pause_percent,
        disconnect_percent: limits.memory_cut_percent,
    }
}

pub fn server_limits(limits: &Limits) -> ServerLimits {
    ServerLimits {
        head_timeout: limits.admin_timeout,
        max_connections: limits.max_admin_connections,
        memory_budget: budget::bytes(limits),
    }
}
