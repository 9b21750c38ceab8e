# Copy the files of this directory to /etc/prometheus, or add the rule file and the jobs to your own configuration.
global:
  scrape_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: trireme-broker
    scheme: https
    tls_config:
      ca_file: ca.pem
    static_configs:
      - targets:
          - {{metrics}}
  # Every machine runs a console. Each exports the doctor's findings, which also cover the name servers.
  - job_name: trireme-console
    scheme: https
    tls_config:
      ca_file: ca.pem
    static_configs:
      - targets:
          - {{consoles}}
