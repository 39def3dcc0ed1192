# Prometheus configuration for Ticketing. The alerts and the dashboard expect the job name `ticketing`.
rule_files: [alerts.yml]

scrape_configs:
  - job_name: ticketing
    # For servers without --tls-cert, use http and remove tls_config.
    scheme: https
    tls_config:
      # A copy of ca.pem from `ticketing cluster init`.
      ca_file: /etc/prometheus/ticketing-ca.pem
    authorization:
      # A copy of monitoring.token (--admin-read-token-file). This token cannot break locks or change the cluster.
      credentials_file: /etc/prometheus/ticketing.token
    static_configs:
      - targets: ["lock1.example:5226", "lock2.example:5226", "lock3.example:5226"]
