//! Tests on simulated time. They share a binary, because each binary links the whole simulator.

mod jobs;
mod joint;
mod parts;
mod pressure;
mod recordings;
mod regressions;
mod seeds;
mod smoke;
