global:
  scrape_interval: 5s
rule_files:
  - ../prometheus/rules.yml
  - ../prometheus/alerts.yml
scrape_configs:
  - job_name: payments
    static_configs:
      - targets: ["127.0.0.1:9464"]
