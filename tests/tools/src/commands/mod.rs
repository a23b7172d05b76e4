//! One module per subcommand.

pub mod admin_scale;
pub mod chaos;
pub mod cluster_bench;
pub mod cluster_pressure;
pub mod cluster_rounds;
pub mod cluster_scale;
pub mod cluster_upgrade;
pub mod cluster_upkeep;
pub mod connector_bench;
pub mod console_bench;
pub mod history_bench;
pub mod kill_rounds;
pub mod many_tenants;
pub mod noisy_neighbour;
pub mod noisy_tenant;
pub mod presence_bench;
pub mod slow_consumer;
