# Scrapes the ports that compose.yaml publishes and the packages open. The alerts need job names that begin with "covenant".
global: { scrape_interval: 15s, evaluation_interval: 15s }
rule_files: [alerts/covenant.yml]
scrape_configs:
  - job_name: covenant-coordinator
    scheme: https
    # From `covenant pki issue monitor prometheus`, relative to this file. Let only Prometheus read the directory.
    tls_config: &monitor
      ca_file: tls/monitor-prometheus/ca.crt
      cert_file: tls/monitor-prometheus/tls.crt
      key_file: tls/monitor-prometheus/tls.key
    static_configs: [{ targets: ["127.0.0.1:7401"] }]
  - job_name: covenant-ledger
    scheme: https
    tls_config: *monitor
    static_configs: [{ targets: ["127.0.0.1:7421", "127.0.0.1:7422"] }]
  # Add the --metrics-listen address of each relay and notification service.
  - job_name: covenant-relay
    scheme: https
    tls_config: *monitor
    static_configs: [{ targets: [] }]
