"""Decides which tests run only with --long, in tests/soak.sh and the nightly workflow.

They take much CPU time, or wait for a long interval of the real clock.
"""

import re

PATTERNS = (
    # The first part of each set of seeds always runs, and so do the saved scenarios on the simulated store.
    r"simulation::(joint|recordings|seeds)::.*::part_[1-3]",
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
    r"broker::cluster::clocks::three_clocks",
    r".*::a_sudden_slowdown_",
    r"cluster_soak::",
    r"guides::cluster-(operations|failures)",
    # The simulation has these scenarios too.
    r"broker::cluster::pressure::(a_tenant_that_fills|trimming)",
    # Larger sizes and further topologies.
    r"broker::cluster::interest::an_edge_with_5000",
    r"broker::store::fillers::as_root_no_way_of_storing_fills_the_disk_of_a_cluster",
    r"broker::cluster::store::.*with_32_shards",
    r"broker::cluster_store::contract::three_servers::",
    r"(oldest|newest)_nats::.*damage_to_any_one_file",
    r"product::.*::also_in_a_cluster",
    r"two_edges::broker::mqtt::(?!conformance_session)",
    r"mosquitto_comparison::[12]\d$",
    # Each of these takes over seven CPU seconds.
    r"broker::access::logins::(five_thousand|waiting_for_a_slow_hash)",
    r"broker::admin::(bounds::a_tenant_that_fills_its_share|schema::|user_csv::a_large)",
    r"broker::admin::(consequences::a_start_keeps_the_former_limit|resources::every_resource_takes_effect)",
    r"broker::cluster::(clients::a_session_may_have_thousands|clocks::a_slow_clock_does_not_spread)",
    r"broker::cluster::damage::(a_follower_of_an_external|an_operator_can_start)",
    r"broker::cluster::deleted_keys::(a_killed_external|an_upgrade_protects)",
    r"broker::cluster::growth::(a_cluster_grows_from_one|the_partition_count)",
    r"broker::cluster::identity::(a_core_node_stays_out|without_a_usable_file)",
    r"broker::cluster::log::(connected_subscribers|one_tenant_filling)",
    r"broker::cluster::members::(a_core_replaced_under|alarms::a_dead_host|shrinking::five_replicas)",
    r"broker::cluster::reconnects::(offline_sessions_follow|the_fleet_of_a_killed|the_progress_of_a_broadcast)",
    r"broker::cluster::(server_upgrade::a_rolling|token::.*_under_load|trimming::device_and_application)",
    r"broker::connectors::bridges::a_stock_mosquitto_bridge_into_a_cluster",
    r"broker::connectors::(databases::cluster_each|expressions::a_tenant_with_expensive|runs::good_messages_pass)",
    r"broker::connectors::kafka::(a_connector_(authenticates|follows|reconnects|survives)|a_run_of_oversized)",
    r"broker::connectors::shared_crashes::cluster_and_node_store",
    r"broker::delivery::declared_groups::(a_planned_restart|an_ordered_group_of_real)",
    r"broker::delivery::history::(a_stream_that_outgrows|a_streams_limits|history_is_evicted_before)",
    r"broker::delivery::(home_automation::one_subscribe_packet|load::(a_restart_with_many|a_stalled_consumer))",
    r"broker::delivery::pipelining::the_last_retained_value_received_in_a_cluster",
    r"broker::delivery::unfinished_exchanges::(an_mqtt_3_session_may_leave|cluster_an_mqtt_3_session_keeps)",
    r"broker::operations::backup_cost::(a_backup_has_|a_backup_and_a_restores)",
    r"broker::operations::backups::(a_restored_rotation|sessions_resume_where)",
    r"broker::operations::growth_in_place::(an_edge_brings|of_three_|the_store_with_data)",
    r"broker::operations::online_restores::(a_kill_during|a_tenant_is_closed|a_tenant_of_the|an_edge_that_stalls)",
    r"broker::operations::(restore_room::many_subscriptions|restored_restrictions::a_restore_over_a_stopped)",
    r"broker::store::(crash::a_power_cut_during_trimming|faults::a_flipped_bit_in_a_sealed)",
    r"broker::tenants::fair_shares::.*_with_retained_topics",
    r"broker::tenants::limits::(every_tenant_limit|observe_only).*_mqtt311",
    r"guides::(build-a-product-on-a-cluster|cluster-scaling)",
    r"keycloak_tests",
    r"oldest_nats::broker::(cluster::damage|cluster_store::contract)::",
    r"product::a_killed_core_node_revives_nothing.*::in_a_cluster",
    r"scripts::packages",
    r"simulation::joint::(receipts_are_true|the_same_seed_twice)",
    r"simulation::recordings::(recording_segments|repeatedly_saving)",
    r"simulation::regressions::cluster_regressions_pass_on_the_real_store",
    r"two_tenants::broker::mqtt::real_clients::",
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
