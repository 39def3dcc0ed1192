# Alerts for Prometheus on the metrics of `ticketing serve --admin`. The job is called `ticketing`.
groups:
  - name: ticketing
    rules:
      - alert: TicketingDown
        expr: up{job="ticketing"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not answer: nobody gets a lock there."
      - alert: TicketingNotReady
        expr: ticketing_ready == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} grants no locks. /readyz says why."
      - alert: TicketingGateClosed
        expr: ticketing_gate_closed == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has too many {{ $labels.gate }} and refuses new ones as busy."
      - alert: TicketingNearlyFull
        expr: >
          label_replace(ticketing_locks_held, "gate", "locks", "", "") / on (instance, gate) ticketing_gate_limit > 0.75
          or label_replace(ticketing_waiters, "gate", "waiters", "", "") / on (instance, gate) ticketing_gate_limit > 0.75
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has more than three quarters of the {{ $labels.gate }} that it admits."
      - alert: TicketingHoldsExpire
        expr: >
          rate(ticketing_holds_expired_total[15m])
          > 0.01 + 0.05 * sum without (outcome) (rate(ticketing_acquires_total{outcome=~"granted.*"}[15m]))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "On {{ $labels.instance }} locks run out before they are released: work takes too long, or its hosts are lost."
      - alert: TicketingStrangers
        expr: sum by (instance) (rate(ticketing_handshake_failures_total{reason=~"wrong_secret|tls|unexpected_tls"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ $labels.instance }} have another secret, or do not accept its certificate. Its log has their addresses."
      - alert: TicketingCertificateEnds
        expr: ticketing_certificate_expiry_timestamp_seconds - time() < 7 * 24 * 3600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} is valid for {{ $value | humanizeDuration }} more."
  - name: ticketing-cluster
    rules:
      - alert: TicketingClusterWithoutLeader
        expr: max by (job) (ticketing_cluster_leader_known) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No node of the cluster leads: nobody gets a lock. `ticketing cluster status` says why."
      - alert: TicketingClusterCertificateEnds
        expr: ticketing_cluster_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} for the other nodes is valid for {{ $value | humanizeDuration }} more; a node reads a new one when it starts."
      - alert: TicketingClusterMemberGone
        expr: >
          ticketing_cluster_member_silent_seconds > 30
          or ticketing_cluster_member_lag_entries unless on (instance, member) ticketing_cluster_member_silent_seconds
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.member }} of the cluster does not answer: it survives one loss less. `ticketing cluster status` says what helps."
      - alert: TicketingClusterMemberLags
        expr: ticketing_cluster_member_lag_entries > 1000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.member }} of the cluster does not keep up: its disk or its network is too slow."
      - alert: TicketingClusterUnsteady
        expr: max by (job) (increase(ticketing_cluster_leaders_total[30m])) > 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cluster has a new leader again and again: a machine, its disk or the network is too busy."
      - alert: TicketingClusterSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(ticketing_cluster_log_write_seconds_bucket[10m]))) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanizeDuration }} until entries are durable: grants wait for that."
