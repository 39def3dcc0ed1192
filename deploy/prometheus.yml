# Prometheus configuration for Ticketing. The alerts and the dashboard expect the job name `ticketing`.
rule_files: [alerts.yml]

scrape_configs:
  - job_name: ticketing
    # Use https if the servers have --tls-cert.
    scheme: http
    authorization:
      # A copy of the servers' --admin-read-token-file. This token cannot break locks or change the cluster.
      credentials_file: /etc/prometheus/ticketing.token
    static_configs:
      - targets: ["lock1.example:5226", "lock2.example:5226", "lock3.example:5226"]
