# Prometheus configuration for Restante. /metrics needs no token, so block it at your reverse proxy.
scrape_configs:
  - job_name: restante # The rules and the dashboard use this job name.
    scrape_interval: 15s # Restante samples its database every 15 s.
    static_configs:
      # List every Restante host, not the proxy. Each host reports only its own processes.
      - targets: ["127.0.0.1:8000"]
rule_files:
  - restante.rules.yml
