//! The embedded store, crashes and disk faults.

mod clock_steps;
mod contract;
mod contract_model;
mod crash;
mod direct_writes;
mod downtime;
mod encoding;
mod faults;
mod fillers;
mod kill;
mod kill_nine;
mod largest_queue;
mod recovery;
mod salvage;
mod space;
mod stream_qos0;
mod unattended;
mod victim;
