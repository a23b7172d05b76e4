# Run with `promtool test rules alerts.test.yml`. Samples are one minute apart.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: MastNodeDown ignores other jobs
    interval: 1m
    input_series:
      - series: 'up{job="mast", instance="a"}'
        values: 0x60
      - series: 'up{job="mast", instance="b"}'
        values: 1x60
      - series: 'up{job="master", instance="c"}'
        values: 0x60
      - series: 'up{job="mast/iot/prod", instance="d"}'
        values: 0x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastNodeDown", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastNodeDown", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}
          - {labels: '{job="mast/iot/prod", instance="d"}', value: 1}

  - name: MastNodeRestarting ignores one restart and other programs
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="mast", instance="a"}'
        values: 1 2 3 4x60
      - series: 'process_start_time_seconds{job="mast", instance="b"}'
        values: 1 2x60
      - series: 'mast_build_info{job="mast", instance="a"}'
        values: 1x60
      - series: 'mast_build_info{job="mast", instance="b"}'
        values: 1x60
      - series: 'process_start_time_seconds{job="other", instance="c"}'
        values: 0+1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastNodeRestarting", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastNodeRestarting", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MastMemoryPressure ignores a short peak
    interval: 1m
    input_series:
      - series: 'mast_memory_pressure{job="mast", instance="a"}'
        values: 1x60
      - series: 'mast_memory_pressure{job="mast", instance="b"}'
        values: 0 0 0 1 0
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastMemoryPressure", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastFileDescriptorsLow fires above 90%
    interval: 1m
    input_series:
      - series: 'mast_process_open_files{job="mast", instance="a"}'
        values: 95x60
      - series: 'mast_process_open_files{job="mast", instance="b"}'
        values: 85x60
      - series: 'mast_process_max_files{job="mast", instance="a"}'
        values: 100x60
      - series: 'mast_process_max_files{job="mast", instance="b"}'
        values: 100x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastFileDescriptorsLow", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastAlarm has the kind and severity of its alarm
    interval: 1m
    input_series:
      - series: 'mast_alarms{job="mast", instance="a", kind="backup", severity="critical"}'
        values: 1x60
      - series: 'mast_alarms{job="mast", instance="a", kind="disk", severity="warning"}'
        values: 0x60
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="MastAlarm", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{job="mast", instance="a", kind="backup", severity="critical"}', value: 1}

  - name: MastCertificateExpiring fires between 14 days and one day, once the renewal is due
    interval: 1m
    input_series:
      - series: 'mast_certificate_expiry_timestamp_seconds{job="mast", instance="short-lived"}'
        values: 518400x60
      - series: 'mast_certificate_renewal_due_timestamp_seconds{job="mast", instance="short-lived"}'
        values: 388800x60
      - series: 'mast_certificate_expiry_timestamp_seconds{job="mast", instance="a"}'
        values: 864000x60
      - series: 'mast_certificate_expiry_timestamp_seconds{job="mast", instance="b"}'
        values: 1728000x60
      - series: 'mast_certificate_expiry_timestamp_seconds{job="mast", instance="c"}'
        values: 3600x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastCertificateExpiring", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastCertificateExpiryImminent keeps firing after expiry
    interval: 1m
    input_series:
      - series: 'mast_certificate_expiry_timestamp_seconds{job="mast", instance="a"}'
        values: 600x60
      - series: 'mast_certificate_expiry_timestamp_seconds{job="mast", instance="b"}'
        values: 864000x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastCertificateExpiryImminent", alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastCertificateExpiryImminent", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastStoreNotWritable fires after a minute
    interval: 1m
    input_series:
      - series: 'mast_store_writable{job="mast", instance="a"}'
        values: 0x60
      - series: 'mast_store_writable{job="mast", instance="b"}'
        values: 1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastStoreNotWritable", alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastStoreNotWritable", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastStoreFailures ignores a single failover
    interval: 1m
    input_series:
      - series: 'mast_store_failures_total{job="mast", instance="a"}'
        values: 0+1x60
      - series: 'mast_store_failures_total{job="mast", instance="b"}'
        values: 0 1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastStoreFailures", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastStoreDamaged fires for damage found at startup
    interval: 1m
    input_series:
      - series: 'mast_store_damage_total{job="mast", instance="a"}'
        values: 1x60
      - series: 'mast_store_damage_total{job="mast", instance="b"}'
        values: 0x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastStoreDamaged", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastStoreSyncSlow fires for a slow disk
    interval: 1m
    input_series:
      - series: 'mast_store_sync_seconds_bucket{job="mast", instance="a", le="0.1"}'
        values: 0x60
      - series: 'mast_store_sync_seconds_bucket{job="mast", instance="b", le="0.1"}'
        values: 0+1x60
      - series: 'mast_store_sync_seconds_bucket{job="mast", instance="a", le="1"}'
        values: 0+1x60
      - series: 'mast_store_sync_seconds_bucket{job="mast", instance="b", le="1"}'
        values: 0+1x60
      - series: 'mast_store_sync_seconds_bucket{job="mast", instance="a", le="+Inf"}'
        values: 0+1x60
      - series: 'mast_store_sync_seconds_bucket{job="mast", instance="b", le="+Inf"}'
        values: 0+1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastStoreSyncSlow", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastMessagesDropped fires for first and later drops, but not for QoS 0, expiry or a scrape gap
    interval: 1m
    input_series:
      - series: 'mast_dropped_total{job="mast", instance="a", tenant="new", reason="offline_limit", qos="1"}'
        values: _x20 1x40
      - series: 'mast_dropped_total{job="mast", instance="a", tenant="old", reason="log_trimmed", qos="unknown"}'
        values: 1x20 2x40
      - series: 'mast_dropped_total{job="mast", instance="a", tenant="t", reason="slow_consumer_qos0", qos="0"}'
        values: 0+1x60
      - series: 'mast_dropped_total{job="mast", instance="a", tenant="t", reason="expired", qos="1"}'
        values: 0+1x60
      - series: 'mast_dropped_total{job="mast", instance="a", tenant="t", reason="clean_start", qos="unknown"}'
        values: 0+1x60
      - series: 'mast_dropped_total{job="mast", instance="a", tenant="t", reason="session_expired", qos="unknown"}'
        values: 0+1x60
      - series: 'mast_dropped_total{job="mast", instance="b", tenant="gap", reason="offline_limit", qos="1"}'
        values: 1x5 _x14 1x40
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastMessagesDropped", alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{job="mast", tenant="new", reason="offline_limit"}', value: 1}
          - {labels: '{job="mast", tenant="old", reason="log_trimmed"}', value: 1}
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastMessagesDropped", alertstate="firing"})
        eval_time: 45m
        exp_samples: []

  - name: MastPublishesRejected fires once for all edges
    interval: 1m
    input_series:
      - series: 'mast_publish_refused_total{job="mast", instance="a", reason="offline_full"}'
        values: 0+1x60
      - series: 'mast_publish_refused_total{job="mast", instance="b", reason="offline_full"}'
        values: 0+1x60
      - series: 'mast_publish_refused_total{job="mast", instance="a", reason="match_budget"}'
        values: 0 1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastPublishesRejected", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{job="mast", reason="offline_full"}', value: 1}

  - name: MastConnectionsRejected ignores a burst
    interval: 1m
    input_series:
      - series: 'mast_connections_refused_total{job="mast", instance="a"}'
        values: 0+1x60
      - series: 'mast_connections_refused_total{job="mast", instance="b"}'
        values: 0 1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectionsRejected", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastAuthenticatorUnavailable ignores other results
    interval: 1m
    input_series:
      - series: 'mast_http_auth_total{job="mast", instance="a", reason="unavailable"}'
        values: 0+1x60
      - series: 'mast_http_auth_total{job="mast", instance="b", reason="unavailable"}'
        values: 0 1x60
      - series: 'mast_http_auth_total{job="mast", instance="b", reason="denied"}'
        values: 0+1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastAuthenticatorUnavailable", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{job="mast", instance="a", reason="unavailable"}', value: 1}

  - name: MastTenantLimitReached ignores observed limits
    interval: 1m
    input_series:
      - series: 'mast_tenant_limit_hits_total{job="mast", instance="a", tenant="x", mode="enforced"}'
        values: 0+1x60
      - series: 'mast_tenant_limit_hits_total{job="mast", instance="a", tenant="y", mode="observed"}'
        values: 0+1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastTenantLimitReached", alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{job="mast", tenant="x"}', value: 1}

  - name: MastTenantIsolationCheckFailed fires immediately
    interval: 1m
    input_series:
      - series: 'mast_tenant_canary_total{job="mast", instance="a"}'
        values: 0 1x60
      - series: 'mast_tenant_canary_total{job="mast", instance="b"}'
        values: 0x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastTenantIsolationCheckFailed", alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastTenantIsolationCheckFailed", alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastClusterNoLeader fires only if no core node sees a leader
    interval: 1m
    input_series:
      - series: 'mast_cluster_leader{job="mast", instance="a"}'
        values: 0x60
      - series: 'mast_cluster_leader{job="mast", instance="b"}'
        values: 1x5 0x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastClusterNoLeader", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastClusterNoLeader", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{job="mast"}', value: 1}

  - name: MastStreamNoLeader ignores an election
    interval: 1m
    input_series:
      - series: 'mast_cluster_streams_without_leader{job="mast", instance="a"}'
        values: 1x60
      - series: 'mast_cluster_streams_without_leader{job="mast", instance="b"}'
        values: 0 0 0 1 0
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastStreamNoLeader", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastCoreNodeOffline uses the leader's view
    interval: 1m
    input_series:
      - series: 'mast_cluster_cores_away{job="mast", instance="a"}'
        values: 1x60
      - series: 'mast_cluster_cores_away{job="mast", instance="b"}'
        values: 0x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastCoreNodeOffline", alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastCoreNodeOffline", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{job="mast"}', value: 1}

  - name: MastClusterStorageHigh fires above 80%
    interval: 1m
    input_series:
      - series: 'mast_cluster_bytes{job="mast", instance="a"}'
        values: 85x60
      - series: 'mast_cluster_bytes{job="mast", instance="b"}'
        values: 75x60
      - series: 'mast_cluster_max_bytes{job="mast", instance="a"}'
        values: 100x60
      - series: 'mast_cluster_max_bytes{job="mast", instance="b"}'
        values: 100x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastClusterStorageHigh", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastClusterStorageFull fires at 90%
    interval: 1m
    input_series:
      - series: 'mast_cluster_bytes{job="mast", instance="a"}'
        values: 90x60
      - series: 'mast_cluster_bytes{job="mast", instance="b"}'
        values: 85x60
      - series: 'mast_cluster_max_bytes{job="mast", instance="a"}'
        values: 100x60
      - series: 'mast_cluster_max_bytes{job="mast", instance="b"}'
        values: 100x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastClusterStorageFull", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: The storage alerts fire when three replicas are spread over five core nodes
    interval: 1m
    input_series:
      - {series: 'mast_cluster_bytes{job="mast/full", instance="a"}', values: 54x60}
      - {series: 'mast_cluster_bytes{job="mast/full", instance="b"}', values: 54x60}
      - {series: 'mast_cluster_bytes{job="mast/full", instance="c"}', values: 54x60}
      - {series: 'mast_cluster_bytes{job="mast/full", instance="d"}', values: 54x60}
      - {series: 'mast_cluster_bytes{job="mast/full", instance="e"}', values: 54x60}
      - {series: 'mast_cluster_max_bytes{job="mast/full", instance="a"}', values: 100x60}
      - {series: 'mast_cluster_bytes{job="mast/high", instance="a"}', values: 70x60}
      - {series: 'mast_cluster_bytes{job="mast/high", instance="b"}', values: 60x60}
      - {series: 'mast_cluster_bytes{job="mast/high", instance="c"}', values: 50x60}
      - {series: 'mast_cluster_bytes{job="mast/high", instance="d"}', values: 40x60}
      - {series: 'mast_cluster_bytes{job="mast/high", instance="e"}', values: 30x60}
      - {series: 'mast_cluster_max_bytes{job="mast/high", instance="a"}', values: 100x60}
      - {series: 'mast_cluster_bytes{job="mast/fine", instance="a"}', values: 75x60}
      - {series: 'mast_cluster_bytes{job="mast/fine", instance="b"}', values: 75x60}
      - {series: 'mast_cluster_bytes{job="mast/fine", instance="c"}', values: 75x60}
      - {series: 'mast_cluster_bytes{job="mast/fine", instance="d"}', values: 0x60}
      - {series: 'mast_cluster_bytes{job="mast/fine", instance="e"}', values: 0x60}
      - {series: 'mast_cluster_max_bytes{job="mast/fine", instance="a"}', values: 100x60}
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastClusterStorageHigh", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{job="mast/full"}', value: 1}
          - {labels: '{job="mast/high"}', value: 1}
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastClusterStorageFull", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{job="mast/full"}', value: 1}

  - name: The storage alerts follow the replica count
    interval: 1m
    input_series:
      - {series: 'mast_cluster_bytes{job="mast/five", instance="a"}', values: 60x60}
      - {series: 'mast_cluster_bytes{job="mast/five", instance="b"}', values: 60x60}
      - {series: 'mast_cluster_bytes{job="mast/five", instance="c"}', values: 60x60}
      - {series: 'mast_cluster_bytes{job="mast/five", instance="d"}', values: 60x60}
      - {series: 'mast_cluster_bytes{job="mast/five", instance="e"}', values: 60x60}
      - {series: 'mast_cluster_max_bytes{job="mast/five", instance="a"}', values: 100x60}
      - {series: 'mast_cluster_replicas{job="mast/five", instance="a"}', values: 5x60}
      - {series: 'mast_cluster_bytes{job="mast/one", instance="a"}', values: 30x60}
      - {series: 'mast_cluster_bytes{job="mast/one", instance="b"}', values: 30x60}
      - {series: 'mast_cluster_bytes{job="mast/one", instance="c"}', values: 30x60}
      - {series: 'mast_cluster_max_bytes{job="mast/one", instance="a"}', values: 100x60}
      - {series: 'mast_cluster_replicas{job="mast/one", instance="a"}', values: 1x60}
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastClusterStorageHigh", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{job="mast/one"}', value: 1}
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastClusterStorageFull", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{job="mast/one"}', value: 1}

  - name: MastNatsServerRestarted resolves by itself
    interval: 1m
    input_series:
      - series: 'mast_nats_server_deaths_total{job="mast", instance="a"}'
        values: 0 1x60
      - series: 'mast_nats_server_deaths_total{job="mast", instance="b"}'
        values: 1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastNatsServerRestarted", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastNatsServerRestarted", alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: MastInterNodeMessagesLost ignores a burst
    interval: 1m
    input_series:
      - series: 'mast_node_mail_lost_total{job="mast", instance="a"}'
        values: 0+1x60
      - series: 'mast_node_mail_lost_total{job="mast", instance="b"}'
        values: 0 1x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastInterNodeMessagesLost", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{job="mast", instance="a"}', value: 1}

  - name: MastConnectorStalled ignores a short stall
    interval: 1m
    input_series:
      - series: 'mast_connector_stalled_seconds{job="mast", instance="a", tenant="t", connector="stuck"}'
        values: 0+60x60
      - series: 'mast_connector_stalled_seconds{job="mast", instance="a", tenant="t", connector="brief"}'
        values: 0+60x4 0x55
      - series: 'mast_connector_stalled_seconds{job="mast", instance="a", tenant="t", connector="@db"}'
        values: 0+60x60
      - series: 'mast_connector_stalled_seconds{job="mast", instance="b", tenant="u", connector="@db"}'
        values: 0+60x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorStalled", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorStalled", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{job="mast", tenant="t", connector="stuck"}', value: 1}
          - {labels: '{job="mast", connector="@db"}', value: 1}

  - name: MastConnectorDisconnected follows a connector to another edge and ignores a reconnect
    interval: 1m
    input_series:
      - series: 'mast_connector_connected{job="mast", instance="a", tenant="t", connector="down"}'
        values: 0x2 stale
      - series: 'mast_connector_connected{job="mast", instance="b", tenant="t", connector="down"}'
        values: _x3 0x57
      - series: 'mast_connector_connected{job="mast", instance="a", tenant="t", connector="brief"}'
        values: 1x4 0 0 1x50
      - series: 'mast_connector_connected{job="mast", instance="a", tenant="t", connector="@db"}'
        values: 0x60
      - series: 'mast_connector_connected{job="mast", instance="b", tenant="u", connector="@db"}'
        values: 0x60
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorDisconnected", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorDisconnected", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{job="mast", tenant="t", connector="down"}', value: 1}
          - {labels: '{job="mast", connector="@db"}', value: 1}

  - name: MastConnectorTopicsWaiting ignores a topic that recovers
    interval: 1m
    input_series:
      - series: 'mast_connector_waiting_topics{job="mast", instance="a", tenant="t", connector="stuck"}'
        values: 1x60
      - series: 'mast_connector_waiting_topics{job="mast", instance="a", tenant="t", connector="brief"}'
        values: 1x3 0x57
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorTopicsWaiting", alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorTopicsWaiting", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{job="mast", tenant="t", connector="stuck"}', value: 1}

  - name: MastConnectorDeadLetters fires for new and old connectors, but not for other outcomes or a restart
    interval: 1m
    input_series:
      - series: 'mast_connector_messages_total{job="mast", instance="a", tenant="t", connector="new", outcome="dead_lettered"}'
        values: _x20 1x40
      - series: 'mast_connector_messages_total{job="mast", instance="a", tenant="t", connector="old", outcome="dead_lettered"}'
        values: 0x20 1x40
      - series: 'mast_connector_messages_total{job="mast", instance="a", tenant="t", connector="other", outcome="dead_lettered"}'
        values: _x20 0x40
      - series: 'mast_connector_messages_total{job="mast", instance="a", tenant="t", connector="other", outcome="dropped"}'
        values: _x20 0+1x40
      - series: 'mast_connector_messages_total{job="mast", instance="b", tenant="t", connector="restarted", outcome="dead_lettered"}'
        values: 5x20 0x40
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorDeadLetters", alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{job="mast", tenant="t", connector="new"}', value: 1}
          - {labels: '{job="mast", tenant="t", connector="old"}', value: 1}
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorDeadLetters", alertstate="firing"})
        eval_time: 45m
        exp_samples: []

  - name: MastConnectorMessagesDropped fires for new and old connectors, but not for other outcomes or a restart
    interval: 1m
    input_series:
      - series: 'mast_connector_messages_total{job="mast", instance="a", tenant="t", connector="new", outcome="dropped"}'
        values: _x20 1x40
      - series: 'mast_connector_messages_total{job="mast", instance="a", tenant="t", connector="old", outcome="dropped"}'
        values: 0x20 1x40
      - series: 'mast_connector_messages_total{job="mast", instance="a", tenant="t", connector="other", outcome="dropped"}'
        values: _x20 0x40
      - series: 'mast_connector_messages_total{job="mast", instance="a", tenant="t", connector="other", outcome="dead_lettered"}'
        values: _x20 0+1x40
      - series: 'mast_connector_messages_total{job="mast", instance="b", tenant="t", connector="restarted", outcome="dropped"}'
        values: 5x20 0x40
    promql_expr_test:
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorMessagesDropped", alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{job="mast", tenant="t", connector="new"}', value: 1}
          - {labels: '{job="mast", tenant="t", connector="old"}', value: 1}
      - expr: count without (alertname, alertstate, severity) (ALERTS{alertname="MastConnectorMessagesDropped", alertstate="firing"})
        eval_time: 45m
        exp_samples: []
