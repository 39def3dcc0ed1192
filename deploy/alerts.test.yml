# Whether the alerts fire when they should: `promtool test rules alerts.test.yml`.
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'up{job="ticketing", instance="a"}'
        values: "1 1 1 0x40"
      - series: 'ticketing_gate_closed{job="ticketing", instance="a", gate="locks"}'
        values: "0 0 0 1x40"
      - series: 'ticketing_locks_held{job="ticketing", instance="a"}'
        values: "80x40"
      - series: 'ticketing_gate_limit{job="ticketing", instance="a", gate="locks"}'
        values: "100x40"
      - series: 'ticketing_holds_expired_total{job="ticketing", instance="a"}'
        values: "0+60x40"
      - series: 'ticketing_acquires_total{job="ticketing", instance="a", outcome="granted_at_once"}'
        values: "0+60x40"
    alert_rule_test:
      - eval_time: 2m
        alertname: TicketingDown
        exp_alerts: []
      - eval_time: 10m
        alertname: TicketingDown
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, instance: a}
            exp_annotations: {summary: "a does not answer: nobody gets a lock there."}
      - eval_time: 10m
        alertname: TicketingGateClosed
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, instance: a, gate: locks}
            exp_annotations: {summary: "a has too many locks and refuses new ones as busy."}
      - eval_time: 15m
        alertname: TicketingNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, gate: locks}
            exp_annotations: {summary: "a has more than three quarters of the locks that it admits."}
      - eval_time: 40m
        alertname: TicketingHoldsExpire
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "On a locks run out before they are released: work takes too long, or its hosts are lost."
  # Node 1 leads and loses sight of 3 from minute 3 on; it has never seen 2. From minute 20 on nobody leads.
  - interval: 1m
    input_series:
      - series: 'ticketing_cluster_leader_known{job="ticketing", instance="a"}'
        values: "1x19 0x10"
      - series: 'ticketing_cluster_leader_known{job="ticketing", instance="b"}'
        values: "0 1x18 0x10"
      - series: 'ticketing_cluster_member_silent_seconds{job="ticketing", instance="a", member="3"}'
        values: "0 0 0 0+60x16"
      - series: 'ticketing_cluster_member_lag_entries{job="ticketing", instance="a", member="3"}'
        values: "0x19"
      - series: 'ticketing_cluster_member_lag_entries{job="ticketing", instance="a", member="2"}'
        values: "5000x19"
    alert_rule_test:
      - eval_time: 3m
        alertname: TicketingClusterWithoutLeader
        exp_alerts: []
      - eval_time: 25m
        alertname: TicketingClusterWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing}
            exp_annotations:
              summary: "No node of the cluster leads: nobody gets a lock. `ticketing cluster status` says why."
      - eval_time: 10m
        alertname: TicketingClusterMemberGone
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, member: "2"}
            exp_annotations:
              summary: "Node 2 of the cluster does not answer: it survives one loss less. `ticketing cluster status` says what helps."
          - exp_labels: {severity: warning, job: ticketing, instance: a, member: "3"}
            exp_annotations:
              summary: "Node 3 of the cluster does not answer: it survives one loss less. `ticketing cluster status` says what helps."
      - eval_time: 12m
        alertname: TicketingClusterMemberLags
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, member: "2"}
            exp_annotations:
              summary: "Node 2 of the cluster does not keep up: its disk or its network is too slow."
  # Time begins at 0 here. One certificate is valid for a week more, the other one for three.
  - interval: 1m
    input_series:
      - series: 'ticketing_certificate_expiry_timestamp_seconds{job="ticketing", instance="a"}'
        values: "604800x120"
      - series: 'ticketing_certificate_expiry_timestamp_seconds{job="ticketing", instance="b"}'
        values: "1814400x120"
      - series: 'ticketing_cluster_certificate_expiry_timestamp_seconds{job="ticketing", instance="a"}'
        values: "604800x120"
      - series: 'ticketing_cluster_certificate_expiry_timestamp_seconds{job="ticketing", instance="b"}'
        values: "1814400x120"
    alert_rule_test:
      - eval_time: 2h
        alertname: TicketingCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "The certificate of a is valid for 6d 22h 0m 0s more."
      - eval_time: 2h
        alertname: TicketingClusterCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "The certificate of a for the other nodes is valid for 6d 22h 0m 0s more; a node reads a new one when it starts."
