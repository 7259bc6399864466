global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - alerts.yaml
  - expected-nodes.yaml

scrape_configs:
  # The rules need one job with all nodes of the cluster and nothing else.
  - job_name: rollcall
    scheme: https
    tls_config:
      ca_file: certs/ca.pem
    authorization:
      credentials_file: secrets/metrics-token
    static_configs:
      - targets: ["127.0.0.11:8443", "127.0.0.12:8443", "127.0.0.13:8443"]

# To be notified, name your Alertmanager:
#
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["alertmanager.example.com:9093"]
