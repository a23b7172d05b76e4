//! The integration tests of `mast-core`, in one binary so that their helpers are compiled once. `topic_memory` is a
//! separate binary, because it counts allocations.

mod acknowledged;
mod admin_requests;
mod auth_exchange;
mod authorization;
mod bounded_steps;
mod bridge_simulation;
mod cluster_records;
mod codec_arbitrary_input;
mod codec_bytes;
mod codec_malformed;
mod codec_roundtrip;
mod codec_support;
mod connack_too_large;
mod credential_expiry;
mod delivery_simulation;
mod drop_statistics;
mod group_limits;
mod half_close;
mod large_scale;
mod load_shedding;
mod match_budget;
mod offline_refuse_new;
mod reconnect_churn;
mod retained_replay;
mod runtime_tenants;
mod shard_support;
mod shared_after_crash;
mod store_damage;
mod store_refusal;
mod subscribe_fence;
mod tenant_limits;
mod timer_wheel;
mod topic_matching;
mod topic_retained;
mod user_properties;
