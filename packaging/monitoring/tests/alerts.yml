# Tests of the alert rules, for `promtool test rules`. Samples are one minute apart. In each test,
# the listed alerts fire, usually for the instance `bad`, and no others.
rule_files: [../alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: up{job="switchboard",role="store",instance="bad"}
        values: 1x27 0x2
      - series: up{job="switchboard",role="store",instance="restarting"}
        values: 1x29 0
    promql_expr_test:
      - expr: &firing group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardNodeDown",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: up{job="switchboard",role="chat",instance="bad"}
        values: 1x27 0x2
      - series: up{job="switchboard",role="chat",instance="restarting"}
        values: 1x29 0
      - series: up{job="other",instance="foreign"}
        values: 0x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardProcessDown",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: process_open_fds{job="switchboard",instance="bad"}
        values: 81x30
      - series: process_max_fds{job="switchboard",instance="bad"}
        values: 100x30
      - series: process_open_fds{job="switchboard",instance="good"}
        values: 79x30
      - series: process_max_fds{job="switchboard",instance="good"}
        values: 100x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardOpenFilesNearLimit",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_certificate_expires_timestamp_seconds{instance="bad"}
        values: 1123200x30
      - series: switchboard_certificate_expires_timestamp_seconds{instance="good"}
        values: 1296000x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardCertificateExpires",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: node_filesystem_avail_bytes{job="switchboard-disks",instance="bad"}
        values: 30e9x30
      - series: node_filesystem_size_bytes{job="switchboard-disks",instance="bad"}
        values: 100e9x30
      - series: node_filesystem_avail_bytes{job="switchboard-disks",instance="good"}
        values: 40e9x30
      - series: node_filesystem_size_bytes{job="switchboard-disks",instance="good"}
        values: 100e9x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardDiskFillsUp",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: node_filesystem_avail_bytes{job="switchboard-disks",instance="bad"}
        values: 1e9x30
      - series: node_filesystem_avail_bytes{job="switchboard-disks",instance="good"}
        values: 2e9x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardDiskAlmostFull",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_commit_seconds_bucket{le="0.1",instance="bad"}
        values: 0+950x30
      - series: switchboard_store_commit_seconds_bucket{le="0.2",instance="bad"}
        values: 0+1000x30
      - series: switchboard_store_commit_seconds_bucket{le="+Inf",instance="bad"}
        values: 0+1000x30
      - series: switchboard_store_commit_seconds_bucket{le="0.1",instance="good"}
        values: 0+995x30
      - series: switchboard_store_commit_seconds_bucket{le="0.2",instance="good"}
        values: 0+1000x30
      - series: switchboard_store_commit_seconds_bucket{le="+Inf",instance="good"}
        values: 0+1000x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardCommitsSlow",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_applied_index{shard="0",instance="leader"}
        values: 100+100x30
      - series: switchboard_store_applied_index{shard="0",instance="bad"}
        values: 0+50x30
      - series: switchboard_store_applied_index{shard="0",instance="close"}
        values: 90+100x30
      - series: switchboard_store_applied_index{shard="0",instance="stuck"}
        values: 5x30
      - series: switchboard_store_applied_index{shard="1",instance="stuck"}
        values: 0+1x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardReplicaLags",instance="bad"}', value: 1 }
          - { labels: '{alertname="SwitchboardReplicaLags",instance="stuck"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_applied_index{shard="0",instance="leader"}
        values: 100+100x30
      - series: switchboard_store_applied_index{shard="0",instance="bad"}
        values: 5x30
      - series: switchboard_store_applied_index{shard="1",instance="idle"}
        values: 5x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardNodeCutOff",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_rpc_errors_total{code="DataLoss",instance="bad"}
        values: 1x25 2x4
      - series: switchboard_store_rpc_errors_total{code="DataLoss",instance="first"}
        values: _x28 1x2
      - series: switchboard_store_rpc_errors_total{code="DataLoss",instance="long-ago"}
        values: _x5 1x25
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardDataDamaged",instance="bad"}', value: 1 }
          - { labels: '{alertname="SwitchboardDataDamaged",instance="first"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_dropped_oldest_total{instance="bad"}
        values: 1x25 2x4
      - series: switchboard_store_dropped_oldest_total{instance="first"}
        values: _x28 1x2
      - series: switchboard_store_dropped_oldest_total{instance="long-ago"}
        values: _x5 1x25
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardMessagesDropped",instance="bad"}', value: 1 }
          - { labels: '{alertname="SwitchboardMessagesDropped",instance="first"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_clock_alarms{instance="bad"}
        values: 0x25 1x4
      - series: switchboard_store_clock_alarms{instance="restarted"}
        values: 1x25 0x4
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardClockJumped",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_revoked_sessions{instance="bad"}
        values: 1x30
      - series: switchboard_store_revoked_sessions{instance="brief"}
        values: 0x28 1x1
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardRevokedSessionsOpen",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_chat_items_total{what="send",outcome="retryable",instance="bad"}
        values: 0x24 1+9x5
      - series: switchboard_chat_items_total{what="send",outcome="retryable",instance="election"}
        values: 0x29 900
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardMessagesNotStored",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_chat_held_back_total{instance="bad"}
        values: 0+60x30
      - series: switchboard_chat_held_back_total{instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardStoreOverloaded",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_chat_route_streams{instance="bad"}
        values: 0x30
      - series: switchboard_chat_route_streams{instance="good"}
        values: 1x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardChatUnreachable",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_chat_pushes_total{outcome="dropped",instance="bad"}
        values: 0+60x30
      - series: switchboard_chat_pushes_total{outcome="dropped",instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardPushesDropped",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_chat_wake_ups_unauthorized_total{instance="bad"}
        values: 0+60x30
      - series: switchboard_chat_wake_ups_unauthorized_total{instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardWakeUpsUnauthorized",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_chat_wake_ups_total{outcome="failed",instance="bad"}
        values: 0+60x30
      - series: switchboard_chat_wake_ups_total{outcome="failed",instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardWakeUpsFail",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_chat_wake_ups_skipped_total{reason="bad_token",instance="bad"}
        values: 0+60x30
      - series: switchboard_chat_wake_ups_skipped_total{reason="bad_token",instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardPushTokensUnusable",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_gateway_reconciled_total{instance="bad"}
        values: 0+9x30
      - series: switchboard_gateway_pushes_total{outcome="taken",instance="bad"}
        values: 0x30
      - series: switchboard_gateway_reconciled_total{instance="good"}
        values: 0+9x30
      - series: switchboard_gateway_pushes_total{outcome="taken",instance="good"}
        values: 0+90x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardGatewayUnreachable",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_gateway_push_tokens_refused_total{instance="bad"}
        values: 0+60x30
      - series: switchboard_gateway_push_tokens_refused_total{instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardPushTokensRefused",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_gateway_claims_total{outcome="held_back",instance="bad"}
        values: 0+60x30
      - series: switchboard_gateway_claims_total{outcome="held_back",instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardLoginsHeldBack",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_gateway_claims_total{outcome="failed",instance="bad"}
        values: 0+60x30
      - series: switchboard_gateway_claims_total{outcome="failed",instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardLoginsFail",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_gateway_tokens_refused_total{reason="expired",instance="bad"}
        values: _x10 1+20x20
      - series: switchboard_gateway_claims_total{outcome="ok",instance="bad"}
        values: 0+100x30
      - series: switchboard_gateway_tokens_refused_total{reason="expired",instance="good"}
        values: 1+5x30
      - series: switchboard_gateway_claims_total{outcome="ok",instance="good"}
        values: 0+100x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardLoginTokensRefused",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_gateway_auth_requests_failed_total{instance="bad"}
        values: 1x8 2x9 3x9 4x1
      - series: switchboard_gateway_auth_requests_failed_total{instance="burst"}
        values: 1x19 90x10
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardLoginServiceFails",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_gateway_refusals_total{code="PROTOCOL",instance="bad"}
        values: 0+60x30
      - series: switchboard_gateway_refusals_total{code="PROTOCOL",instance="burst"}
        values: 0x26 900x3
      - series: switchboard_gateway_refusals_total{code="TOO_LARGE",instance="harmless"}
        values: 0+60x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardConnectionsRefused",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_gateway_signals_total{outcome="dropped",instance="bad"}
        values: 0+60x30
      - series: switchboard_gateway_signals_total{outcome="dropped",instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardSignalsDropped",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_ready{server="gateway",instance="bad"}
        values: 1x20 0x9
      - series: switchboard_ready{server="gateway",instance="draining"}
        values: 1x27 0x2
      - series: switchboard_ready{server="gateway",instance="good"}
        values: 1x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardNotReady",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_ready{server="chat",instance="a"}
        values: 1x27 0x2
      - series: switchboard_ready{server="chat",instance="b"}
        values: 1x27 0x2
      - series: switchboard_ready{server="store",instance="good"}
        values: 1x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardNoneReady"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_alarm{alarm="clock",instance="bad"}
        values: _x26 1x4
      - series: switchboard_alarm{alarm="chat",instance="starting"}
        values: _x30 1
      - series: switchboard_alarm{alarm="chat",instance="corrected"}
        values: 1x28 stale
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardAlarmRaised",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_grpc_connections_refused_total{instance="bad"}
        values: 0+60x30
      - series: switchboard_grpc_calls_refused_total{instance="wrong-role"}
        values: 0+60x30
      - series: switchboard_grpc_calls_refused_total{instance="burst"}
        values: 0x26 900x3
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardCallersRefused",instance="bad"}', value: 1 }
          - { labels: '{alertname="SwitchboardCallersRefused",instance="wrong-role"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_spans_dropped_total{reason="collector",instance="bad"}
        values: 0+60x30
      - series: switchboard_spans_dropped_total{reason="rate",instance="busy"}
        values: 0+60x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardSpansNotExported",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_leader{shard="0",instance="a"}
        values: 1x27 0x2
      - series: switchboard_store_leader{shard="0",instance="b"}
        values: 0x30
      - series: switchboard_store_leader{shard="1",instance="a"}
        values: 1x27 0x2
      - series: switchboard_store_leader{shard="1",instance="b"}
        values: 0x27 1x2
      - series: switchboard_store_leader{shard="meta",instance="a"}
        values: 1x29 0
      - series: switchboard_store_applied_index{shard="0",instance="a"}
        values: 5x30
    promql_expr_test:
      - expr: &firing_shards group by (alertname, shard) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardShardWithoutLeader",shard="0"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_leader{shard="0",instance="upgraded"}
        values: 0x30
      - series: switchboard_store_applied_index{shard="0",instance="old-release"}
        values: 5x30
    promql_expr_test:
      - expr: *firing_shards
        eval_time: 30m
        exp_samples: []

  - interval: 1m
    input_series:
      - series: switchboard_store_term{shard="0",instance="a"}
        values: 1+1x30
      - series: switchboard_store_term{shard="1",instance="a"}
        values: 50x20 56x9
      - series: switchboard_store_term{shard="1",instance="new-replica"}
        values: _x21 0 56x8
    promql_expr_test:
      - expr: *firing_shards
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardElectionsFrequent",shard="0"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_voters{shard="0",instance="a"}
        values: 1x70
      - series: switchboard_store_voters{shard="1",instance="a"}
        values: 3x70
      - series: switchboard_ready{server="store",instance="a"}
        values: 1x70
      - series: switchboard_ready{server="store",instance="b"}
        values: 1x70
      - series: switchboard_ready{server="store",instance="c"}
        values: 1x70
    promql_expr_test:
      - expr: *firing_shards
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="SwitchboardReplicasMissing",shard="0"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_voters{shard="0",instance="a"}
        values: 1x70
      - series: switchboard_ready{server="store",instance="a"}
        values: 1x70
    promql_expr_test:
      - expr: *firing_shards
        eval_time: 70m
        exp_samples: []

  - interval: 1m
    input_series:
      - series: switchboard_store_moves_stalled{instance="old-leader"}
        values: 0x20 1x6 stale
      - series: switchboard_store_moves_stalled{instance="new-leader"}
        values: _x28 1x2
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardMoveStalled"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_disk_almost_full{instance="bad"}
        values: 0x29 1
      - series: switchboard_store_disk_almost_full{instance="good"}
        values: 1x28 0x1
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardDiskReserveReached",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_gateway_certificate_expires_timestamp_seconds{instance="bad"}
        values: 1123200x30
      - series: switchboard_gateway_certificate_expires_timestamp_seconds{instance="good"}
        values: 1296000x30
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardDeviceCertificateExpires",instance="bad"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_store_reports{shard="0"}
        values: 1x1450
      - series: switchboard_store_reports{shard="1"}
        values: 3x700 0x5 2x745
    promql_expr_test:
      - expr: *firing
        eval_time: 1445m
        exp_samples:
          - { labels: '{alertname="SwitchboardReportsWait"}', value: 1 }

  - interval: 1m
    input_series:
      - series: switchboard_alarm{alarm="backup",instance="first-leader"}
        values: 1x24 0x5
      - series: switchboard_alarm{alarm="backup",instance="second-leader"}
        values: 0x24 1x5
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardBackupOverdue"}', value: 1 }

  # A scrape is missed, and later another node reports for the cluster.
  - interval: 15s
    input_series:
      - series: switchboard_cluster_refusing{instance="first"}
        values: 0x103 1x3 stale 1x3 stale
      - series: switchboard_cluster_refusing{instance="second"}
        values: _x115 1x5
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SwitchboardClientsRefused"}', value: 1 }

  # One client was refused.
  - interval: 15s
    input_series:
      - series: switchboard_cluster_refusing{instance="good"}
        values: 0x107 1x4 0x8
    promql_expr_test:
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []
