//! Tests of the embedded store.

mod kill_nine;
mod store_bytes;
mod store_contract;
mod store_contract_model;
mod store_crash;
mod store_faults;
mod store_kill;
mod store_salvage;
