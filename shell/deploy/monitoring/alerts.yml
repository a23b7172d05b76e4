# Prometheus alert rules for mast. Use one scrape job per deployment, named `mast` or `mast/<anything>`.
groups:
  - name: mast-node
    rules:
      - alert: MastNodeDown
        expr: up{job=~"mast(/.*)?"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A mast node is not responding
          description: "Prometheus cannot scrape {{ $labels.instance }}. Check the process, the network and the metrics token."

      - alert: MastNodeRestarting
        expr: changes(process_start_time_seconds[30m]) >= 3 and on (job, instance) mast_build_info
        labels: {severity: warning}
        annotations:
          summary: A mast node restarts repeatedly
          description: "{{ $labels.instance }} restarted {{ $value }} times in 30 minutes. Check its log and memory limit."

      # The series has the label severity.
      - alert: MastAlarm
        expr: mast_alarms > 0
        for: 5m
        annotations:
          summary: "mast has raised a {{ $labels.kind }} alarm"
          description: "{{ $labels.instance }} has {{ $value }} of these alarms. Run `mast status` for the cause."

      - alert: MastMemoryPressure
        expr: mast_memory_pressure > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A mast node is shedding load
          description: "{{ $labels.instance }} is short of memory and rejects new clients. See docs/overload.md."

      - alert: MastFileDescriptorsLow
        expr: mast_process_open_files / mast_process_max_files > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A mast node is close to its open file limit
          description: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors. Raise the limit or add edges."

      - alert: MastCertificateExpiring
        expr: |
          mast_certificate_expiry_timestamp_seconds - time() < 14 * 86400 > 86400
          unless mast_certificate_renewal_due_timestamp_seconds > time()
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A mast certificate expires within 14 days
          description: "Renew the certificate of listener {{ $labels.listener }} on {{ $labels.instance }}."

      - alert: MastCertificateExpiryImminent
        expr: |
          mast_certificate_expiry_timestamp_seconds - time() <= 86400
          unless mast_certificate_renewal_due_timestamp_seconds > time()
        labels: {severity: critical}
        annotations:
          summary: A mast certificate expires within a day or has expired
          description: "Renew the certificate of listener {{ $labels.listener }} on {{ $labels.instance }}."

  - name: mast-store
    rules:
      - alert: MastStoreNotWritable
        expr: mast_store_writable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The mast store rejects messages
          description: "Publishers on {{ $labels.instance }} are getting errors. Check the disk and the size limit."

      - alert: MastStoreFailures
        expr: increase(mast_store_failures_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Store operations keep failing
          description: "Store operations on {{ $labels.instance }} are rejected or time out. Check its log."

      - alert: MastStoreDamaged
        expr: mast_store_damage_total > 0
        labels: {severity: critical}
        annotations:
          summary: The mast store is damaged
          description: "{{ $labels.instance }} found unreadable journal data. Restore or salvage it; see docs/storage.md."

      - alert: MastStoreSyncSlow
        expr: histogram_quantile(0.99, rate(mast_store_sync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Disk syncs delay acknowledgements
          description: "The 99th percentile of disk sync time on {{ $labels.instance }} exceeds 250 ms."

  - name: mast-clients
    rules:
      # A series appears with its first drop, which increase() alone would miss.
      - alert: MastMessagesDropped
        expr: |
          sum without (instance, pod, qos) (
            increase(mast_dropped_total{qos!="0", reason!~"expired|purged|not_authorized|unsubscribed|clean_start|session_.+"}[10m]) > 0
            or (
              mast_dropped_total{qos!="0", reason!~"expired|purged|not_authorized|unsubscribed|clean_start|session_.+"}
              unless last_over_time(mast_dropped_total[1h] offset 10m)
            )
          )
        labels: {severity: warning}
        annotations:
          summary: QoS 1 or 2 messages were dropped
          description: "Tenant {{ $labels.tenant }} lost messages ({{ $labels.reason }}). Run `mast drops` to find the clients."

      - alert: MastPublishesRejected
        expr: sum without (instance, pod) (rate(mast_publish_refused_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Publishes keep being rejected
          description: "Publishers are getting 0x97 ({{ $labels.reason }}). See docs/overload.md."

      - alert: MastConnectionsRejected
        expr: rate(mast_connections_refused_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A connection limit keeps being reached
          description: "{{ $labels.instance }} closes new connections ({{ $labels.reason }})."

      - alert: MastAuthenticatorUnavailable
        expr: rate(mast_http_auth_total{reason="unavailable"}[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The HTTP authenticator is failing
          description: "{{ $labels.instance }} rejects clients because the authentication server is unavailable."

      - alert: MastTenantLimitReached
        expr: sum without (instance, pod, mode) (rate(mast_tenant_limit_hits_total{mode="enforced"}[5m])) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: A tenant keeps reaching a limit
          description: "Tenant {{ $labels.tenant }} is at its {{ $labels.limit }} limit. See docs/limits.md."

      - alert: MastTenantIsolationCheckFailed
        expr: mast_tenant_canary_total > 0
        labels: {severity: critical}
        annotations:
          summary: A delivery was blocked at a tenant boundary
          description: "{{ $labels.instance }} routed a message to the wrong tenant and blocked it. Report this bug; see SECURITY.md."

  # A connector can move between edges, so these alerts name no instance. The outage of a shared connector, whose name
  # starts with @, is one alert for all its tenants.
  - name: mast-connectors
    rules:
      - alert: MastConnectorStalled
        expr: |
          max without (instance, pod) (mast_connector_stalled_seconds{connector!~"@.*"}) > 300
          or max without (instance, pod, tenant) (mast_connector_stalled_seconds{connector=~"@.*"}) > 300
        labels: {severity: critical}
        annotations:
          summary: A connector is not delivering its backlog
          description: "Connector {{ $labels.connector }}{{ with $labels.tenant }} of tenant {{ . }}{{ end }} has delivered nothing for {{ $value | humanizeDuration }}. Check its last error."

      - alert: MastConnectorDisconnected
        expr: |
          max without (instance, pod) (mast_connector_connected{connector!~"@.*"}) == 0
          or min without (tenant) (max without (instance, pod) (mast_connector_connected{connector=~"@.*"})) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A connector is disconnected from its target
          description: "Connector {{ $labels.connector }}{{ with $labels.tenant }} of tenant {{ . }}{{ end }} cannot connect, or its target keeps failing. Run `mast connector test`."

      - alert: MastConnectorTopicsWaiting
        expr: max without (instance, pod) (mast_connector_waiting_topics) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Some topics of a connector keep failing
          description: "Connector {{ $labels.connector }} of tenant {{ $labels.tenant }} has {{ $value }} topics or Kafka partitions in its side queue. Check its last error."

      # A new connector can fail before its first scrape, which increase() alone would miss.
      - alert: MastConnectorDeadLetters
        expr: |
          sum without (instance, pod, outcome) (
            increase(mast_connector_messages_total{outcome="dead_lettered"}[10m]) > 0
            or (
              mast_connector_messages_total{outcome="dead_lettered"} > 0
              unless last_over_time(mast_connector_messages_total[1h] offset 10m)
            )
          )
        labels: {severity: warning}
        annotations:
          summary: A connector produced dead letters
          description: "Connector {{ $labels.connector }} of tenant {{ $labels.tenant }} has new dead letters. Run `mast connector dead-letters` for the reasons."

      # MastMessagesDropped covers the messages that the broker drops from a connector's backlog.
      - alert: MastConnectorMessagesDropped
        expr: |
          sum without (instance, pod, outcome) (
            increase(mast_connector_messages_total{outcome="dropped"}[10m]) > 0
            or (
              mast_connector_messages_total{outcome="dropped"} > 0
              unless last_over_time(mast_connector_messages_total[1h] offset 10m)
            )
          )
        labels: {severity: warning}
        annotations:
          summary: A connector dropped messages
          description: "Connector {{ $labels.connector }} of tenant {{ $labels.tenant }} lost messages without a dead letter. Check its last error."

  - name: mast-cluster
    rules:
      - alert: MastClusterNoLeader
        expr: max without (instance, pod) (mast_cluster_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The mast cluster has no leader
          description: "No core node of {{ $labels.job }} sees a JetStream leader. Restore a majority of the core nodes."

      - alert: MastStreamNoLeader
        expr: mast_cluster_streams_without_leader > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A stream has no leader
          description: "{{ $labels.instance }} holds streams that have no leader. Run `mast cluster status`."

      - alert: MastCoreNodeOffline
        expr: max without (instance, pod) (mast_cluster_cores_away) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A core node is offline
          description: "{{ $labels.job }} may not tolerate another failure. Run `mast cluster status`."

      # The limit counts one replica of each stream. With more core nodes than replicas, no node holds all streams, so
      # their sum is compared too. Without mast_cluster_replicas, the default of three replicas is assumed.
      - alert: MastClusterStorageHigh
        expr: |
          mast_cluster_bytes / mast_cluster_max_bytes > 0.8
          or on (job)
          sum without (instance, pod) (mast_cluster_bytes)
            / (max without (instance, pod) (mast_cluster_replicas) or 3 * group without (instance, pod) (mast_cluster_bytes))
            / max without (instance, pod) (mast_cluster_max_bytes) > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Cluster storage is over 80% full
          description: "{{ or $labels.instance $labels.job }} holds {{ $value | humanizePercentage }} of cluster.max_bytes."

      - alert: MastClusterStorageFull
        expr: |
          mast_cluster_bytes / mast_cluster_max_bytes >= 0.9
          or on (job)
          sum without (instance, pod) (mast_cluster_bytes)
            / (max without (instance, pod) (mast_cluster_replicas) or 3 * group without (instance, pod) (mast_cluster_bytes))
            / max without (instance, pod) (mast_cluster_max_bytes) >= 0.9
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Cluster storage is over 90% full
          description: "Edges reject messages that need storage. Raise cluster.max_bytes; see docs/cluster-operations.md."

      - alert: MastNatsServerRestarted
        expr: increase(mast_nats_server_deaths_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: nats-server exited unexpectedly
          description: "{{ $labels.instance }} had to restart nats-server. Check its log and memory limit."

      - alert: MastInterNodeMessagesLost
        expr: rate(mast_node_mail_lost_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: An edge keeps dropping inter-node traffic
          description: "{{ $labels.instance }} is dropping messages for other edges, such as QoS 0 publishes."
