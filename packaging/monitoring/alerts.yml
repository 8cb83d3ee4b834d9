# Alert rules for Prometheus. docs/operations/monitor.md explains how to install them.
#
# `rate(…[5m]) > 0` with `for: 10m` ignores a single burst, such as that of a restart.
groups:
  - name: switchboard-processes
    rules:
      - alert: SwitchboardNodeDown
        expr: up{job="switchboard",role="store"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Store node {{ $labels.instance }} does not answer"
          runbook_url: docs/operations/repair.md#a-node-has-died

      - alert: SwitchboardProcessDown
        expr: up{job=~"switchboard|switchboard-disks",role!="store"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.role }} process at {{ $labels.instance }} does not answer"
          runbook_url: docs/operations/monitor.md#a-process-does-not-answer

      - alert: SwitchboardNotReady
        expr: switchboard_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.server }} process at {{ $labels.instance }} is not ready"
          runbook_url: docs/operations/monitor.md#a-process-is-not-ready

      - alert: SwitchboardNoneReady
        expr: max by (server) (switchboard_ready) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No {{ $labels.server }} process is ready"
          runbook_url: docs/operations/monitor.md#a-process-is-not-ready

      # One node reports for all, and another one takes over. The range bridges that change, and a
      # missed scrape. A single refusal counts for a minute, which is too short for this alert.
      - alert: SwitchboardClientsRefused
        expr: max(max_over_time(switchboard_cluster_refusing[1m])) == 1
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "Clients are refused: `switchboard cluster status` says why"
          runbook_url: docs/operations/monitor.md#inspect-a-cluster

      - alert: SwitchboardAlarmRaised
        expr: switchboard_alarm{alarm!="backup"} == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the alarm `{{ $labels.alarm }}`"
          runbook_url: docs/operations/monitor.md#alarms

      - alert: SwitchboardOpenFilesNearLimit
        expr: process_open_fds{job="switchboard"} / process_max_fds > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of its limit of open files"
          runbook_url: docs/operations/repair.md#a-node-has-no-file-descriptors

      - alert: SwitchboardCertificateExpires
        expr: switchboard_certificate_expires_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} has less than 14 days left"
          runbook_url: docs/operations/install.md#certificates-between-processes

      - alert: SwitchboardCallersRefused
        expr: |
          rate(switchboard_grpc_connections_refused_total[5m]) > 0
          or rate(switchboard_grpc_calls_refused_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses the certificates or the roles of its callers"
          runbook_url: docs/operations/install.md#certificates-between-processes

      - alert: SwitchboardSpansNotExported
        expr: rate(switchboard_spans_dropped_total{reason=~"queue|collector"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot export its traces"
          runbook_url: docs/operations/monitor.md#spans-are-dropped

  - name: switchboard-store
    rules:
      # During an upgrade, the leader may be a node whose release does not have this metric.
      - alert: SwitchboardShardWithoutLeader
        expr: |
          max by (shard) (switchboard_store_leader) == 0
          unless on () (switchboard_store_applied_index unless on (instance) switchboard_store_leader)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Shard {{ $labels.shard }} has no leader"
          runbook_url: docs/operations/repair.md#two-of-three-nodes-are-down

      # Restarting all replicas of a shard one by one takes up to six elections.
      - alert: SwitchboardElectionsFrequent
        expr: |
          max by (shard) (switchboard_store_term) - max by (shard) (switchboard_store_term offset 15m)
            > 10
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} has had over 10 elections in 15 minutes"
          runbook_url: docs/operations/repair.md#a-disk-is-slow

      - alert: SwitchboardReplicasMissing
        expr: |
          max by (shard) (switchboard_store_voters) < 3
          and on () count(switchboard_ready{server="store"}) >= 3
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} has fewer than three replicas"
          runbook_url: docs/operations/resize.md#add-nodes

      # The leader of the meta group has this alarm, and may change.
      - alert: SwitchboardBackupOverdue
        expr: max(switchboard_alarm{alarm="backup"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The scheduled backup is overdue"
          runbook_url: docs/operations/backup.md#back-up-every-day

      - alert: SwitchboardMoveStalled
        expr: max(switchboard_store_moves_stalled) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A move of a replica is stalled"
          runbook_url: docs/operations/resize.md#a-move-is-stalled

      - alert: SwitchboardDiskFillsUp
        expr: |
          node_filesystem_avail_bytes{job="switchboard-disks"} / node_filesystem_size_bytes < 1 / 3
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Less than a third of {{ $labels.mountpoint }} is free on {{ $labels.instance }}"
          runbook_url: docs/operations/repair.md#the-disk-is-full

      - alert: SwitchboardDiskAlmostFull
        expr: node_filesystem_avail_bytes{job="switchboard-disks"} < 2 ^ 30
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Less than 1 GiB of {{ $labels.mountpoint }} is free on {{ $labels.instance }}"
          runbook_url: docs/operations/repair.md#the-disk-is-full

      - alert: SwitchboardDiskReserveReached
        expr: switchboard_store_disk_almost_full == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses messages because its disk is full"
          runbook_url: docs/operations/repair.md#the-disk-is-full

      - alert: SwitchboardCommitsSlow
        expr: histogram_quantile(0.99, rate(switchboard_store_commit_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Commits of {{ $labels.instance }} take over 100 ms at p99"
          runbook_url: docs/operations/repair.md#a-disk-is-slow

      # A node that applies nothing at all raises the next alert instead.
      - alert: SwitchboardReplicaLags
        expr: |
          switchboard_store_applied_index
            < on (shard) group_left max by (shard) (switchboard_store_applied_index offset 1m)
          and on (instance) sum by (instance) (changes(switchboard_store_applied_index[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} on {{ $labels.instance }} is over a minute behind"
          runbook_url: docs/operations/repair.md#a-link-between-nodes-is-slow

      - alert: SwitchboardNodeCutOff
        expr: |
          count by (instance) (
            switchboard_store_applied_index
              < on (shard) group_left max by (shard) (switchboard_store_applied_index offset 1m)
          )
          and sum by (instance) (changes(switchboard_store_applied_index[2m])) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} applies no entries, although other nodes do"
          runbook_url: docs/operations/monitor.md#a-node-applies-no-entries

      # The counter appears with its first increment, which `increase` does not see.
      - alert: SwitchboardDataDamaged
        expr: |
          increase(switchboard_store_rpc_errors_total{code="DataLoss"}[15m]) > 0
          or switchboard_store_rpc_errors_total{code="DataLoss"}
            unless switchboard_store_rpc_errors_total{code="DataLoss"} offset 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found damaged data"
          runbook_url: docs/operations/repair.md#a-file-is-damaged

      # The counter appears with its first increment, which `increase` does not see.
      - alert: SwitchboardMessagesDropped
        expr: |
          increase(switchboard_store_dropped_oldest_total[15m]) > 0
          or switchboard_store_dropped_oldest_total
            unless switchboard_store_dropped_oldest_total offset 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has dropped messages from full mailboxes"
          runbook_url: docs/operations/install.md#change-the-limits

      # This gauge counts since the start of the process, like a counter.
      - alert: SwitchboardClockJumped
        expr: max without (shard) (increase(switchboard_store_clock_alarms[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} has jumped or differs from the others"
          runbook_url: docs/operations/repair.md#a-clock-is-wrong

      - alert: SwitchboardRevokedSessionsOpen
        expr: switchboard_store_revoked_sessions > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Gateways do not close the sessions that {{ $labels.instance }} has revoked"
          runbook_url: docs/logins.md#revoke-logins-and-delete-accounts

  - name: switchboard-chat
    rules:
      - alert: SwitchboardMessagesNotStored
        expr: rate(switchboard_chat_items_total{what="send",outcome="retryable"}[1m]) > 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot store some messages"
          runbook_url: docs/operations/monitor.md#messages-are-not-stored

      - alert: SwitchboardStoreOverloaded
        expr: rate(switchboard_chat_held_back_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} holds messages back because the store is slow"
          runbook_url: docs/operations/repair.md#the-store-is-slower-than-its-senders

      - alert: SwitchboardChatUnreachable
        expr: switchboard_chat_route_streams == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No gateway is connected to the chat process {{ $labels.instance }}"
          runbook_url: docs/operations/monitor.md#alarms

      - alert: SwitchboardPushesDropped
        expr: rate(switchboard_chat_pushes_total{outcome="dropped"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot push messages to a gateway"
          runbook_url: docs/operations/monitor.md#alarms

      - alert: SwitchboardWakeUpsUnauthorized
        expr: rate(switchboard_chat_wake_ups_unauthorized_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.channel }} receiver refuses wake-ups of {{ $labels.instance }}"
          runbook_url: docs/push.md#phones-and-browsers-are-not-woken-up

      - alert: SwitchboardWakeUpsFail
        expr: rate(switchboard_chat_wake_ups_total{outcome="failed"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Wake-ups by {{ $labels.channel }} fail on {{ $labels.instance }}"
          runbook_url: docs/push.md#phones-and-browsers-are-not-woken-up

      - alert: SwitchboardPushTokensUnusable
        expr: rate(switchboard_chat_wake_ups_skipped_total{reason="bad_token"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} skips wake-ups because of their push tokens"
          runbook_url: docs/push.md#phones-and-browsers-are-not-woken-up

  - name: switchboard-gateway
    rules:
      - alert: SwitchboardDeviceCertificateExpires
        expr: switchboard_gateway_certificate_expires_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate for devices on {{ $labels.instance }} has under 14 days left"
          runbook_url: docs/operations/install.md#tls-and-quic-for-devices

      # The gateway finds new messages only by asking the store.
      - alert: SwitchboardGatewayUnreachable
        expr: |
          rate(switchboard_gateway_reconciled_total[5m]) > 0
          and on (instance) rate(switchboard_gateway_pushes_total{outcome="taken"}[5m]) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The gateway {{ $labels.instance }} gets no pushes from chat processes"
          runbook_url: docs/operations/monitor.md#alarms

      - alert: SwitchboardPushTokensRefused
        expr: rate(switchboard_gateway_push_tokens_refused_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not store some push tokens"
          runbook_url: docs/push.md#phones-and-browsers-are-not-woken-up

      - alert: SwitchboardLoginsHeldBack
        expr: rate(switchboard_gateway_claims_total{outcome="held_back"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} delays logins because the store is busy"
          runbook_url: docs/operations/capacity.md#plan-capacity

      - alert: SwitchboardLoginsFail
        expr: rate(switchboard_gateway_claims_total{outcome="failed"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Logins on {{ $labels.instance }} fail at the store"
          runbook_url: docs/operations/monitor.md#messages-are-not-stored

      # Some refusals are normal: the limit is one for every ten logins.
      - alert: SwitchboardLoginTokensRefused
        expr: |
          rate(switchboard_gateway_tokens_refused_total[5m])
            > on (instance) group_left
              0.1 * rate(switchboard_gateway_claims_total{outcome="ok"}[5m])
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses many login tokens: {{ $labels.reason }}"
          runbook_url: docs/logins.md#check-login-tokens

      # The range is longer than the 10 minutes between two requests for keys.
      - alert: SwitchboardLoginServiceFails
        expr: rate(switchboard_gateway_auth_requests_failed_total[15m]) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} gets no answer about {{ $labels.about }}"
          runbook_url: docs/logins.md#check-login-tokens

      - alert: SwitchboardConnectionsRefused
        expr: |
          rate(switchboard_gateway_refusals_total{code=~"TOO_MANY_CONNECTIONS|PROTOCOL|403"}[5m])
            > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses devices with {{ $labels.code }}"
          runbook_url: docs/operations/install.md#load-balancers-and-proxies

      - alert: SwitchboardSignalsDropped
        expr: rate(switchboard_gateway_signals_total{outcome="dropped"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops signals for typing and presence"
          runbook_url: docs/operations/monitor.md#typing-or-presence-is-not-shown

      # A back end that handles reports empties each shard now and then.
      - alert: SwitchboardReportsWait
        expr: max by (shard) (switchboard_store_reports) > 0
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} has had unhandled reports of users for a day"
          runbook_url: docs/operations/monitor.md#reports-wait
