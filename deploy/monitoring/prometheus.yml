# What Prometheus has to know of a cluster. The brokers need metricsExporterType=PROM.
global:
  scrape_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: trireme-broker
    static_configs:
      - targets: ["broker-0:5557", "broker-1:5557", "broker-2:5557"]
  - job_name: trireme-namesrv
    static_configs:
      - targets: ["namesrv-0:5557", "namesrv-1:5557"]
  - job_name: trireme-console
    static_configs:
      - targets: ["console:5560"]
