//! Scripted joint scenarios for a cluster under pressure: one edge has a slow link, or one tenant fills the store.
//!
//! Time is simulated, so these tests also assert how long things take. The simulated driver reads everything that a
//! client sends, so a burst must stay under 16 MB.

mod link;
mod script;
mod storage;
