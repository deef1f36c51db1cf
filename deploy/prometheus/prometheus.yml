# Scrapes a whole fleet: the tracker lists all processes, itself too. While it is down, Prometheus
# keeps the last list.
# docs/monitoring.md, "Prometheus", says where the token and strew.pem come from.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: strew
    scheme: https
    tls_config: {ca_file: /etc/prometheus/strew.pem, server_name: node.strew.internal}
    authorization:
      type: Bearer
      credentials_file: /etc/prometheus/strew.token
    http_sd_configs:
      - url: https://10.0.0.1:7300/api/v1/targets
        tls_config: {ca_file: /etc/prometheus/strew.pem, server_name: tracker.strew.internal}
        refresh_interval: 1m
        authorization:
          type: Bearer # some versions send none here unless it is named
          credentials_file: /etc/prometheus/strew.token
