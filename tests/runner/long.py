"""Decides which tests run only with --long, in tests/soak.sh and the nightly workflow.

They take much CPU time, or wait for a long interval of the real clock.
"""

import re

PATTERNS = (
    # The first part of each set of seeds always runs, and so do the saved scenarios.
    r"simulation::(joint|recordings|seeds)::.*::part_[1-3]",
    r"simulation::regressions::cluster_regressions_pass_on_the_real_store::part_[1-3]",
    r"simulation::joint::fixed_seeds",
    r"simulation::pressure::link::a_(large|qos_0_flood)",
    r"simulation::pressure::storage::a_backlog_of_large_messages_is_read_once_with_48",
    r"broker::cluster_store::simulation::store_writes",
    r"browser_tests::other_pages",
    # Rounds of failures under load.
    r"broker::cluster::clients::.*_nodes_cause_no_loss_duplication_or_reordering",
    r"broker::cluster::drain::a_rolling_restart_under_load",
    r"broker::cluster::growth::a_cluster_grows_from_three_cores_to_five",
    r"broker::cluster::sick_rounds::",
    r"broker::cluster::repair::(damage_to_different|starting_all)",
    r"broker::cluster::(certificates|secret_rotation)::.*_under_load",
    r"broker::cluster::damage::(a_damaged_node_waits|damage_to_any_one_file|two_lost_disks)",
    r"broker::connectors::databases::each_message_becomes_one_row",
    r"broker::cluster_store::failures::.*freezing",
    r"broker::connectors::kafka::.*(three_brokers_store_each|a_thousand_partitions|the_side_queue_stores)",
    r"broker::cluster::damage::an_operator_can_start_a_damaged_node_that_has",
    r"broker::cluster::clocks::three_clocks",
    r".*::a_sudden_slowdown_",
    r"cluster_soak::",
    r"guides::cluster-(operations|failures)",
    # The simulation has these scenarios too.
    r"broker::cluster::pressure::(a_tenant_that_fills|trimming)",
    # Larger sizes and further topologies.
    r"broker::admin::schema::.*global_token",
    r"broker::cluster::interest::an_edge_with_5000",
    r"broker::store::fillers::as_root_no_way_of_storing_fills_the_disk_of_a_cluster",
    r"broker::cluster::store::.*with_32_shards",
    r"broker::cluster_store::contract::three_servers::",
    r"(oldest|newest)_nats::.*damage_to_any_one_file",
    r"product::.*::also_in_a_cluster",
    r"two_edges::broker::mqtt::(?!conformance_(publish|session|subscribe))",
    # These wait for a cluster's outage, lease or grace period.
    r"broker::store::downtime::a_frozen_cluster",
    r"broker::delivery::discards::.*during_an_outage",
    # These wait for minutes: for nats-server's compaction, and for the history's tolerance of clocks.
    r"broker::operations::erasures::erased_data_leaves_the_files_of_three_core_nodes",
    r"broker::cluster::deleted_keys::an_upgrade_drops_the_values",
    r"product::an_idle_session_counts_no_drop",
    r"product::an_export_with_an_end_is_complete",
)


def is_long(name: str) -> bool:
    return any(re.match(pattern, name) for pattern in PATTERNS)
