# Prometheus configuration for the services of the .deb on one machine. In a cluster, list the
# `http` address of every process. Rules and dashboard need these job names and the label `role`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: switchboard
    static_configs:
      - targets: ["127.0.0.1:7401"]
        labels: { role: store }
      - targets: ["127.0.0.1:7421"]
        labels: { role: chat }
      - targets: ["127.0.0.1:7416"]
        labels: { role: gateway }

  # The node exporter on the machine of each store node reports free disk space.
  - job_name: switchboard-disks
    static_configs:
      - targets: ["127.0.0.1:9100"]
        labels: { role: node-exporter }
    metric_relabel_configs:
      # Keeps the file systems that may hold the data directory.
      - source_labels: [mountpoint]
        regex: /|/var|/var/lib|/var/lib/switchboard
        action: keep
