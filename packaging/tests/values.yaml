image: registry.example.org/switchboard:test
zones: [north, south, west]
shards: 4
store:
  nodesPerZone: 2
  config: |
    segment_bytes = 4194304
redis: { enabled: true }
gateway:
  replicas: 2
  config: |
    allowed_origins = ["https://chat.example.org"]
  chatConfig: |
    [push]
    interval_ms = 60000
  service: { quic: true }
attachments: { claim: files }
backup: { claim: backups, keep: 1 }
