//! The list of contract rules, and which kind of store runs which.
//!
//! Add a new rule to `@every_store`, or to `@several_nodes` if it needs two nodes. The partitioned store runs both lists, and
//! `@trimming` too. `@single_node` holds the rules that it cannot run, and each entry there must give the reason.

/// Makes one test of each rule that applies to a kind of store. The first expression creates a
/// [`StoreUnderTest`](super::StoreUnderTest) that numbers its writes 1, 2, 3 and so on. The second, for a cluster store,
/// creates a [`SharedStore`](super::shared::SharedStore).
#[macro_export]
macro_rules! contract_suite {
    (single_node: $store:expr) => {
        $crate::contract_suite!(@every_store $store);
        $crate::contract_suite!(@trimming $store);
        $crate::contract_suite!(@single_node $store);
    };
    (partitioned: $store:expr, $nodes:expr) => {
        $crate::contract_suite!(@every_store $store);
        $crate::contract_suite!(@trimming $store);
        $crate::contract_suite!(@several_nodes $nodes);
    };

    (@every_store $store:expr) => {
        $crate::contract_suite!(@tests $store, commits:
            writes_are_numbered_consecutively_and_checks_get_no_number
            a_commit_with_a_failed_condition_changes_nothing
            messages_are_announced_to_every_shard_before_their_commit_completes
            every_message_is_announced_once_in_sequence_order
            commits_of_every_durability_class_complete
        );
        $crate::contract_suite!(@tests $store, keys:
            a_key_keeps_its_value_and_revision_after_reopening
            a_deleted_key_is_gone_after_reopening
            an_absent_condition_fails_while_the_key_exists
            a_revision_condition_matches_only_the_latest_write
            conditions_see_earlier_commits_of_the_same_batch
            deleting_an_absent_key_succeeds
            a_conflict_reports_the_failed_write_and_the_current_revision
        );
        $crate::contract_suite!(@tests $store, log:
            a_read_returns_exactly_the_matching_messages_in_order
            a_filter_does_not_match_messages_before_its_start_position
            overlapping_filters_return_a_message_once
            a_wildcard_does_not_match_dollar_topics
            another_tenants_messages_are_never_read
            a_page_that_reaches_its_count_or_byte_limit_ends_at_its_last_entry
            a_page_without_matches_ends_at_the_head_of_the_log
            a_read_after_the_last_message_keeps_its_position
            reads_skip_expired_messages
            a_spilled_message_is_read_only_by_its_sessions
            sessions_that_page_through_the_same_filter_get_only_their_own_spilled_messages
            messages_that_are_only_retained_are_not_in_the_log
            a_read_by_sequence_returns_only_the_requested_messages
            messages_are_unchanged_after_reopening
            a_backlog_over_its_count_or_byte_limit_drops_the_oldest_messages
            the_log_continues_at_its_head_after_reopening
        );
        $crate::contract_suite!(@tests $store, retained:
            the_last_retained_message_of_each_topic_survives_reopening
            an_empty_payload_removes_the_retained_message
            a_message_can_be_both_logged_and_retained
        );
        $crate::contract_suite!(@tests $store, model:
            random_reads_match_a_naive_log
        );
    };
    (@trimming $store:expr) => {
        $crate::contract_suite!(@tests $store, log:
            trimming_keeps_all_messages_while_a_shard_has_no_low_water_mark
            messages_that_no_shard_needs_are_trimmed
            trimming_keeps_the_messages_that_any_shard_needs
        );
        $crate::contract_suite!(@tests $store, retained:
            retained_messages_survive_trimming
        );
    };
    (@several_nodes $nodes:expr) => {
        $crate::contract_suite!(@tests $nodes, shared:
            a_condition_sees_the_writes_of_other_nodes
            a_barrier_completes_after_all_earlier_commits_are_announced
            shared_records_are_announced_to_all_nodes_in_the_same_order
            a_client_read_returns_the_latest_records_from_any_node
            a_client_read_returns_all_of_1500_records
            a_reopened_node_finds_the_writes_of_other_nodes
            nodes_can_create_and_delete_the_same_key_repeatedly
        );
    };

    // The rules that the partitioned store cannot run.
    (@single_node $store:expr) => {
        $crate::contract_suite!(@not_partitioned $store,
            commits::a_commit_with_several_messages_stores_all_or_none:
                "it refuses a commit with the messages of several tenants"
            log::a_spilled_message_is_read_regardless_of_the_sessions_filters:
                "it finds messages by topic, so a session reads only those that match its filters"
            commits::commits_without_messages_are_not_announced:
                "it announces shared keys and its own progress"
            keys::conditions_see_earlier_writes_of_the_same_commit:
                "a JetStream batch cannot have a condition on a subject that it has already written"
            log::a_page_reports_no_loss_after_a_trim_to_the_floor:
                "its pages report the number of lost messages instead"
            model::random_reads_match_a_naive_log_with_spills_and_trimming:
                "the history has commits with several messages, and spilled messages that match no filter"
        );
    };

    (@not_partitioned $store:expr, $($file:ident::$rule:ident: $reason:literal)*) => {
        $($crate::contract_suite!(@tests $store, $file: $rule);)*
    };
    (@tests $store:expr, $file:ident: $($rule:ident)*) => {
        $(#[test] fn $rule() { $crate::contract::$file::$rule($store); })*
    };
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_store_contract_test_is_listed_in_the_suite_exactly_once() {
        let files = [
            include_str!("commits.rs"),
            include_str!("keys.rs"),
            include_str!("log.rs"),
            include_str!("model.rs"),
            include_str!("retained.rs"),
            include_str!("shared.rs"),
        ];
        let words = || include_str!("suite.rs").split(|c: char| !c.is_alphanumeric() && c != '_');
        for signature in
            files.into_iter().flat_map(str::lines).filter_map(|line| line.strip_prefix("pub fn "))
        {
            let rule = signature.split('<').next();
            assert_eq!(words().filter(|word| Some(*word) == rule).count(), 1, "{signature}");
        }
    }
}
