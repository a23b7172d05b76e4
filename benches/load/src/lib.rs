//! The load generator `mqload`, and the codec and system calls that it shares with the roofline `nullfwd`.
//!
//! Both programs run one epoll loop on one thread and need Linux 5.11 or later.

mod engine;
mod histogram;
pub mod mqtt;
pub mod options;
pub mod report;
pub mod scenario;
pub mod sys;
mod transport;
mod websocket;
