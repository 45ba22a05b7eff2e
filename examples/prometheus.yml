# Prometheus configuration for a cluster, with the alerts in this directory.
#
# With TLS, add scheme: https and tls_config: {ca_file: ...}.  With access control, add
# basic_auth: {username: ..., password_file: ...}; see docs/guides/monitoring.md.
global:
  scrape_interval: 15s

rule_files:
  - prometheus-alerts.yml

scrape_configs:
  - job_name: kvdb
    static_configs:
      - targets: ["10.0.0.1:12380", "10.0.0.2:12380", "10.0.0.3:12380"]
