# Scrapes the ports that compose.yaml publishes and the packages open. The alerts need job names that begin with "covenant".
global: { scrape_interval: 15s, evaluation_interval: 15s }
rule_files: [alerts/covenant.yml]
scrape_configs:
  - job_name: covenant-coordinator
    static_configs: [{ targets: ["127.0.0.1:7401"] }]
  - job_name: covenant-ledger
    static_configs: [{ targets: ["127.0.0.1:7421", "127.0.0.1:7422"] }]
  # Add the --metrics-listen address of each relay and notification service.
  - job_name: covenant-relay
    static_configs: [{ targets: [] }]
