# Tests for the alert rules: `promtool test rules alerts.test.yml`.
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
            exp_annotations: {summary: "a is unreachable. Check the process and its admin address."}
      - eval_time: 10m
        alertname: TicketingGateClosed
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, instance: a, gate: locks}
            exp_annotations: {summary: "a has reached its admission limit for locks and is rejecting acquires as busy."}
      - eval_time: 15m
        alertname: TicketingNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, gate: locks}
            exp_annotations: {summary: "a is above 75% of its limit for locks."}
      - eval_time: 40m
        alertname: TicketingHoldsExpire
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "Leases on a are expiring before release. Check for slow jobs or failed client hosts."
  - interval: 1m
    input_series:
      - series: 'ticketing_checkpoints{job="ticketing", instance="a"}'
        values: "75x20 76x20"
      - series: 'ticketing_checkpoints_limit{job="ticketing", instance="a"}'
        values: "100x41"
      - series: 'ticketing_checkpoint_sync_failures_total{job="ticketing", instance="a"}'
        values: "0x20 1x20"
      - series: 'ticketing_storage_failing{job="ticketing", instance="a"}'
        values: "0x10 1x30"
    alert_rule_test:
      - eval_time: 13m
        alertname: TicketingStorageFailing
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, instance: a}
            exp_annotations: {summary: "a cannot write its state directory. `ticketing status` shows why."}
      - eval_time: 22m
        alertname: TicketingStorageFailing
        exp_alerts: []
      - eval_time: 22m
        alertname: TicketingCheckpointsNotSaved
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, instance: a}
            exp_annotations: {summary: "a cannot save checkpoints, so jobs fail or may repeat. Check its disk and log."}
      - eval_time: 20m
        alertname: TicketingCheckpointsNearlyFull
        exp_alerts: []
      - eval_time: 35m
        alertname: TicketingCheckpointsNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "a is above 75% of --max-checkpoints, at which new jobs are refused. See `ticketing checkpoints list`."
  # Node 1 leads and loses sight of 3 from minute 3 on; it has never seen 2. From minute 20 on nobody leads.
  - interval: 1m
    input_series:
      - series: 'ticketing_cluster_info{job="ticketing", instance="a", cluster_id="locks"}'
        values: "1x30"
      - series: 'ticketing_cluster_info{job="ticketing", instance="b", cluster_id="locks"}'
        values: "1x30"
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
          - exp_labels: {severity: critical, job: ticketing, cluster_id: locks}
            exp_annotations:
              summary: "locks has no working leader and cannot grant locks. Run `ticketing cluster status`."
      - eval_time: 10m
        alertname: TicketingClusterMemberGone
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, member: "2"}
            exp_annotations:
              summary: "Node 2 is not responding, which reduces fault tolerance. Run `ticketing cluster status`."
          - exp_labels: {severity: warning, job: ticketing, instance: a, member: "3"}
            exp_annotations:
              summary: "Node 3 is not responding, which reduces fault tolerance. Run `ticketing cluster status`."
      - eval_time: 12m
        alertname: TicketingClusterMemberLags
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, member: "2"}
            exp_annotations:
              summary: "Node 2 is lagging behind the leader. Check its disk and network."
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
              summary: "The certificate of a expires in 6d 22h 0m 0s. Replace it and send SIGHUP."
      - eval_time: 2h
        alertname: TicketingClusterCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "The certificate of a for peer connections expires in 6d 22h 0m 0s. Renew it (`ticketing cluster renew`), copy it to the node and send SIGHUP."
  # Only a persistent warning fires.
  - interval: 1m
    input_series:
      - series: 'ticketing_cluster_warnings{job="ticketing", instance="a"}'
        values: "1x15"
      - series: 'ticketing_cluster_warnings{job="ticketing", instance="b"}'
        values: "0x10 1x4"
    alert_rule_test:
      - eval_time: 15m
        alertname: TicketingClusterWarnings
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "a reports a problem such as differing credentials, a cloned peer, a slow link or a slow disk. Run `ticketing cluster status`."
  # `good` works, although one of its nodes is isolated. From minute 4, `lost` has no leader, and the leader of `stuck` commits
  # nothing. A second `good` with the same addresses but another target label has no leader either.
  - interval: 1m
    input_series:
      - series: 'ticketing_cluster_info{job="ticketing", instance="a", cluster_id="good"}'
        values: "1x9"
      - series: 'ticketing_cluster_leader_known{job="ticketing", instance="a"}'
        values: "1x9"
      - series: 'ticketing_ready{job="ticketing", instance="a"}'
        values: "1x9"
      - series: 'ticketing_cluster_info{job="ticketing", instance="b", cluster_id="good"}'
        values: "1x9"
      - series: 'ticketing_cluster_leader_known{job="ticketing", instance="b"}'
        values: "0x9"
      - series: 'ticketing_ready{job="ticketing", instance="b"}'
        values: "0x9"
      - series: 'ticketing_cluster_info{job="ticketing", instance="c", cluster_id="lost"}'
        values: "1x9"
      - series: 'ticketing_cluster_leader_known{job="ticketing", instance="c"}'
        values: "1x3 0x5"
      - series: 'ticketing_ready{job="ticketing", instance="c"}'
        values: "1x3 0x5"
      - series: 'ticketing_cluster_info{job="ticketing", instance="d", cluster_id="stuck"}'
        values: "1x9"
      - series: 'ticketing_cluster_leader_known{job="ticketing", instance="d"}'
        values: "1x9"
      - series: 'ticketing_ready{job="ticketing", instance="d"}'
        values: "1x3 0x5"
      - series: 'ticketing_cluster_info{job="ticketing", instance="e", cluster_id="stuck"}'
        values: "1x9"
      - series: 'ticketing_cluster_leader_known{job="ticketing", instance="e"}'
        values: "1x9"
      - series: 'ticketing_ready{job="ticketing", instance="e"}'
        values: "1x3 0x5"
      - series: 'ticketing_cluster_info{job="ticketing", instance="a", site="west", cluster_id="good"}'
        values: "1x9"
      - series: 'ticketing_cluster_leader_known{job="ticketing", instance="a", site="west"}'
        values: "1x3 0x5"
      - series: 'ticketing_ready{job="ticketing", instance="a", site="west"}'
        values: "1x3 0x5"
      # A standalone server in quarantine.
      - series: 'ticketing_ready{job="ticketing", instance="f"}'
        values: "0x9"
    alert_rule_test:
      - eval_time: 3m
        alertname: TicketingClusterWithoutLeader
        exp_alerts: []
      - eval_time: 5m
        alertname: TicketingClusterWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, cluster_id: lost}
            exp_annotations:
              summary: "lost has no working leader and cannot grant locks. Run `ticketing cluster status`."
          - exp_labels: {severity: critical, job: ticketing, cluster_id: stuck}
            exp_annotations:
              summary: "stuck has no working leader and cannot grant locks. Run `ticketing cluster status`."
          - exp_labels: {severity: critical, job: ticketing, cluster_id: good, site: west}
            exp_annotations:
              summary: "good has no working leader and cannot grant locks. Run `ticketing cluster status`."
  # Two sites use the same instance name. The healthy one hides nothing.
  - interval: 1m
    input_series:
      - series: 'ticketing_locks_held{job="ticketing", instance="a", site="east"}'
        values: "1x40"
      - series: 'ticketing_gate_limit{job="ticketing", instance="a", site="east", gate="locks"}'
        values: "100x40"
      - series: 'ticketing_locks_held{job="ticketing", instance="a", site="west"}'
        values: "80x40"
      - series: 'ticketing_gate_limit{job="ticketing", instance="a", site="west", gate="locks"}'
        values: "100x40"
      - series: 'ticketing_cluster_member_silent_seconds{job="ticketing", instance="a", site="east", member="2"}'
        values: "0x40"
      - series: 'ticketing_cluster_member_lag_entries{job="ticketing", instance="a", site="west", member="2"}'
        values: "0x40"
      - series: 'ticketing_cluster_leaders_total{job="ticketing", instance="a", site="east"}'
        values: "1x40"
      - series: 'ticketing_cluster_leaders_total{job="ticketing", instance="a", site="west"}'
        values: "0+1x40"
      - series: 'ticketing_cluster_log_write_seconds_bucket{job="ticketing", instance="a", site="east", le="0.1"}'
        values: "0+100000x40"
      - series: 'ticketing_cluster_log_write_seconds_bucket{job="ticketing", instance="a", site="east", le="1"}'
        values: "0+100000x40"
      - series: 'ticketing_cluster_log_write_seconds_bucket{job="ticketing", instance="a", site="east", le="+Inf"}'
        values: "0+100000x40"
      - series: 'ticketing_cluster_log_write_seconds_bucket{job="ticketing", instance="a", site="west", le="0.1"}'
        values: "0x40"
      - series: 'ticketing_cluster_log_write_seconds_bucket{job="ticketing", instance="a", site="west", le="1"}'
        values: "0x40"
      - series: 'ticketing_cluster_log_write_seconds_bucket{job="ticketing", instance="a", site="west", le="+Inf"}'
        values: "0+10x40"
    alert_rule_test:
      - eval_time: 30m
        alertname: TicketingNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, site: west, gate: locks}
            exp_annotations:
              summary: "a is above 75% of its limit for locks."
      - eval_time: 30m
        alertname: TicketingClusterMemberGone
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, site: west, member: "2"}
            exp_annotations:
              summary: "Node 2 is not responding, which reduces fault tolerance. Run `ticketing cluster status`."
      - eval_time: 30m
        alertname: TicketingClusterUnsteady
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, site: west}
            exp_annotations:
              summary: "a sees frequent leader changes. Check for overloaded machines, disks or links, or raise election-timeout."
      - eval_time: 30m
        alertname: TicketingClusterSlowDisk
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, site: west}
            exp_annotations:
              summary: "Raft log writes on a take 1s at p99, which delays grants."
  # Only `stuck` stays outdated. `ticketing-db` belongs to another application.
  - interval: 1m
    input_series:
      - series: 'up{job="ticketing", namespace="stuck", pod="shop-ticketing-1"}'
        values: "1x40"
      - series: 'up{job="ticketing", namespace="stuck", pod="shop-ticketing-2"}'
        values: "1x40"
      - series: 'up{job="ticketing", namespace="rolled", pod="shop-ticketing-1"}'
        values: "1x40"
      - series: 'kube_statefulset_status_replicas{namespace="stuck", statefulset="shop-ticketing"}'
        values: "3x40"
      - series: 'kube_statefulset_status_replicas_updated{namespace="stuck", statefulset="shop-ticketing"}'
        values: "3 0 1x38"
      - series: 'kube_statefulset_status_replicas{namespace="rolled", statefulset="shop-ticketing"}'
        values: "3x40"
      - series: 'kube_statefulset_status_replicas_updated{namespace="rolled", statefulset="shop-ticketing"}'
        values: "3 0 1 2 3x36"
      - series: 'kube_statefulset_status_replicas{namespace="stuck", statefulset="ticketing-db"}'
        values: "3x40"
      - series: 'kube_statefulset_status_replicas_updated{namespace="stuck", statefulset="ticketing-db"}'
        values: "0x40"
    alert_rule_test:
      - eval_time: 20m
        alertname: TicketingPodsOutdated
      - eval_time: 35m
        alertname: TicketingPodsOutdated
        exp_alerts:
          - exp_labels: {severity: warning, namespace: stuck, statefulset: shop-ticketing}
            exp_annotations:
              summary: "stuck/shop-ticketing runs an outdated image or configuration in 2 of its pods. Run `rollout`, or set rollout.image in the chart."
  # A retry does not restart the wait, an overdue job has no second alert, and a success resolves it immediately.
  - interval: 1m
    input_series:
      - series: 'ticketing_job_problems_unlisted{job="ticketing", instance="a"}'
        values: "0x30"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="a", key="report"}'
        values: "0x19 1200x10"
      - series: 'ticketing_job_state{job="ticketing", instance="a", key="report", state="failed", problem="failed"}'
        values: "1x3 stale _x3 1x7 stale"
      - series: 'ticketing_job_state{job="ticketing", instance="a", key="report", state="running", problem="failed"}'
        values: "_x4 1x3 stale"
      - series: 'ticketing_job_state{job="ticketing", instance="a", key="report", state="overdue", problem="overdue"}'
        values: "_x16 1x3 stale"
      - series: 'ticketing_job_state{job="ticketing", instance="a", key="report", state="ok"}'
        values: "_x20 1x10"
      # Another standalone server has a healthy job with the same key.
      - series: 'ticketing_job_problems_unlisted{job="ticketing", instance="b"}'
        values: "0x30"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="b", key="report"}'
        values: "5x30"
      - series: 'ticketing_job_state{job="ticketing", instance="b", key="report", state="ok"}'
        values: "1x30"
    alert_rule_test:
      - eval_time: 9m
        alertname: TicketingJobFailed
        exp_alerts: []
      - eval_time: 10m
        alertname: TicketingJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, key: report}
            exp_annotations:
              summary: "Job report on a failed or was interrupted. `ticketing checkpoints list` shows the host and the reason."
      - eval_time: 15m
        alertname: TicketingJobOverdue
        exp_alerts: []
      - eval_time: 16m
        alertname: TicketingJobFailed
        exp_alerts: []
      - eval_time: 16m
        alertname: TicketingJobOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, key: report}
            exp_annotations:
              summary: "Job report on a is overdue. Check its scheduler and `ticketing checkpoints list`, or retire it with `ticketing checkpoints clear`."
      - eval_time: 20m
        alertname: TicketingJobOverdue
        exp_alerts: []
      - eval_time: 20m
        alertname: TicketingJobFailed
        exp_alerts: []
  # An interrupted job keeps its alert through the next run, until that succeeds. A success between two scrapes counts.
  - interval: 1m
    input_series:
      - series: 'ticketing_job_problems_unlisted{job="ticketing", instance="a"}'
        values: "0x30"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="a", key="mail"}'
        values: "7x14 900x15"
      - series: 'ticketing_job_state{job="ticketing", instance="a", key="mail", state="interrupted", problem="interrupted"}'
        values: "1x1 stale _x4 1 stale"
      - series: 'ticketing_job_state{job="ticketing", instance="a", key="mail", state="running"}'
        values: "_x2 1x4 stale 1x22"
    alert_rule_test:
      - eval_time: 9m
        alertname: TicketingJobFailed
        exp_alerts: []
      - eval_time: 10m
        alertname: TicketingJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, key: mail}
            exp_annotations:
              summary: "Job mail on a failed or was interrupted. `ticketing checkpoints list` shows the host and the reason."
      - eval_time: 14m
        alertname: TicketingJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, key: mail}
            exp_annotations:
              summary: "Job mail on a failed or was interrupted. `ticketing checkpoints list` shows the host and the reason."
      - eval_time: 15m
        alertname: TicketingJobFailed
        exp_alerts: []
  # Node a leads until minute 4, and node b from minute 8 to 19. Neither a pending nor a firing alert notices the gaps.
  - interval: 1m
    input_series:
      - series: 'ticketing_cluster_info{job="ticketing", instance="a", pod="p1", cluster_id="locks"}'
        values: "1x4 stale"
      - series: 'ticketing_cluster_info{job="ticketing", instance="b", pod="p2", cluster_id="locks"}'
        values: "1x40"
      - series: 'ticketing_job_problems_unlisted{job="ticketing", instance="a", pod="p1"}'
        values: "3x4 stale"
      - series: 'ticketing_job_problems_unlisted{job="ticketing", instance="b", pod="p2"}'
        values: "_x8 3x11 stale"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="a", pod="p1", key="failing"}'
        values: "0x4 stale"
      - series: 'ticketing_job_state{job="ticketing", instance="a", pod="p1", key="failing", state="failed", problem="failed"}'
        values: "1x4 stale"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="b", pod="p2", key="failing"}'
        values: "_x8 0x11 stale"
      - series: 'ticketing_job_state{job="ticketing", instance="b", pod="p2", key="failing", state="failed", problem="failed"}'
        values: "_x8 1x11 stale"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="a", pod="p1", key="stopped"}'
        values: "9x4 stale"
      - series: 'ticketing_job_state{job="ticketing", instance="a", pod="p1", key="stopped", state="overdue", problem="overdue"}'
        values: "1x4 stale"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="b", pod="p2", key="stopped"}'
        values: "_x8 9x11 stale"
      - series: 'ticketing_job_state{job="ticketing", instance="b", pod="p2", key="stopped", state="overdue", problem="overdue"}'
        values: "_x8 1x11 stale"
      # A job that was forgotten before the gap does not return in it.
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="a", pod="p1", key="forgotten"}'
        values: "9x2 stale"
      - series: 'ticketing_job_state{job="ticketing", instance="a", pod="p1", key="forgotten", state="overdue", problem="overdue"}'
        values: "1x2 stale"
    alert_rule_test:
      - eval_time: 6m
        alertname: TicketingJobOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, cluster_id: locks, key: stopped}
            exp_annotations:
              summary: "Job stopped on locks is overdue. Check its scheduler and `ticketing checkpoints list`, or retire it with `ticketing checkpoints clear`."
      - eval_time: 8m
        alertname: TicketingJobOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, cluster_id: locks, key: stopped}
            exp_annotations:
              summary: "Job stopped on locks is overdue. Check its scheduler and `ticketing checkpoints list`, or retire it with `ticketing checkpoints clear`."
      - eval_time: 10m
        alertname: TicketingJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, cluster_id: locks, key: failing}
            exp_annotations:
              summary: "Job failing on locks failed or was interrupted. `ticketing checkpoints list` shows the host and the reason."
      - eval_time: 10m
        alertname: TicketingJobProblemsUnlisted
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, cluster_id: locks}
            exp_annotations:
              summary: "locks has 3 more jobs with problems than the 1,000 that alerts can name. See `ticketing checkpoints list`."
      - eval_time: 30m
        alertname: TicketingJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, cluster_id: locks, key: failing}
            exp_annotations:
              summary: "Job failing on locks failed or was interrupted. `ticketing checkpoints list` shows the host and the reason."
      - eval_time: 30m
        alertname: TicketingJobProblemsUnlisted
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, cluster_id: locks}
            exp_annotations:
              summary: "locks has 3 more jobs with problems than the 1,000 that alerts can name. See `ticketing checkpoints list`."
      - eval_time: 36m
        alertname: TicketingJobFailed
        exp_alerts: []
      - eval_time: 36m
        alertname: TicketingJobOverdue
        exp_alerts: []
  # A deposed leader that still reports its jobs causes no second alert.
  - interval: 1m
    input_series:
      - series: 'ticketing_cluster_info{job="ticketing", instance="a", cluster_id="locks"}'
        values: "1x20"
      - series: 'ticketing_cluster_info{job="ticketing", instance="b", cluster_id="locks"}'
        values: "1x20"
      - series: 'ticketing_job_problems_unlisted{job="ticketing", instance="a"}'
        values: "0x20"
      - series: 'ticketing_job_problems_unlisted{job="ticketing", instance="b"}'
        values: "0x20"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="a", key="report"}'
        values: "0x20"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="b", key="report"}'
        values: "0x20"
      - series: 'ticketing_job_state{job="ticketing", instance="a", key="report", state="failed", problem="failed"}'
        values: "1x20"
      - series: 'ticketing_job_state{job="ticketing", instance="b", key="report", state="overdue", problem="overdue"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 15m
        alertname: TicketingJobOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, cluster_id: locks, key: report}
            exp_annotations:
              summary: "Job report on locks is overdue. Check its scheduler and `ticketing checkpoints list`, or retire it with `ticketing checkpoints clear`."
      - eval_time: 15m
        alertname: TicketingJobFailed
        exp_alerts: []
      - eval_time: 15m
        alertname: TicketingJobProblemsUnlisted
        exp_alerts: []
  - interval: 1m
    input_series:
      - series: 'key:lock_service_watched_wait:seconds{job="ticketing", instance="a", key="deploy"}'
        values: "0+60x20 0x70"
      - series: 'ticketing_reload_failed{job="ticketing", instance="a"}'
        values: "1x10 0x80"
      - series: 'ticketing_restart_would_fail{job="ticketing", instance="a"}'
        values: "1x10 0x80"
      - series: 'ticketing_reload_pending{job="ticketing", instance="a"}'
        values: "1x90"
      - series: 'ticketing_cluster_refuses_secret_in_use{job="ticketing", instance="a"}'
        values: "0 1x19 0x70"
    alert_rule_test:
      - eval_time: 10m
        alertname: TicketingLongWait
        exp_alerts: []
      - eval_time: 11m
        alertname: TicketingLongWait
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a, key: deploy}
            exp_annotations:
              summary: "A client of a has waited 11m 0s for deploy. `ticketing locks show` lists its holders."
      - eval_time: 6m
        alertname: TicketingReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "a rejected its last reload and keeps its old credentials. `ticketing status` shows why."
      - eval_time: 6m
        alertname: TicketingRestartWouldFail
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "a would not return from a restart, with the files on its disk. `ticketing status` shows why."
      - eval_time: 65m
        alertname: TicketingReloadPending
        exp_alerts: []
      - eval_time: 75m
        alertname: TicketingReloadPending
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "The credential files of a have changed, but it has not loaded them. Reload it."
      - eval_time: 15m
        alertname: TicketingClusterSecretRefused
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, instance: a}
            exp_annotations:
              summary: "a would refuse a secret that clients use, which stops their jobs if it becomes the leader. Run `ticketing cluster status`."
      - eval_time: 22m
        alertname: TicketingClusterSecretRefused
        exp_alerts: []
  - interval: 1m
    input_series:
      - series: 'ticketing_cluster_voters{job="ticketing", instance="a"}'
        values: "3x5 2x40"
      - series: 'ticketing_cluster_leading{job="ticketing", instance="a"}'
        values: "1x46"
    alert_rule_test:
      - eval_time: 40m
        alertname: TicketingClusterTwoVoters
        exp_alerts:
          - exp_labels: {severity: warning, job: ticketing, instance: a}
            exp_annotations:
              summary: "The cluster of a has two voters, so stopping either loses the quorum. Add a third."
  # The manual's recipes, for two hours: a candidate for leader, a host that waits to take over a running job, replicas behind a
  # migration, and queues for a CI environment and a device.
  - interval: 1m
    input_series:
      - series: 'up{job="ticketing", instance="a"}'
        values: "1x120"
      - series: 'ticketing_ready{job="ticketing", instance="a"}'
        values: "1x120"
      - series: 'ticketing_oldest_wait_seconds{job="ticketing", instance="a"}'
        values: "0+60x120"
      - series: 'ticketing_key_wait_seconds{job="ticketing", instance="a", key="scheduler"}'
        values: "0+60x120"
      - series: 'ticketing_key_wait_seconds{job="ticketing", instance="a", key="nightly-report"}'
        values: "0+60x120"
      - series: 'ticketing_key_wait_seconds{job="ticketing", instance="a", key="migrate"}'
        values: "0+60x10 stale"
      - series: 'ticketing_key_wait_seconds{job="ticketing", instance="a", key="ci/staging"}'
        values: "0+60x30 stale"
      - series: 'ticketing_key_wait_seconds{job="ticketing", instance="a", key="phones"}'
        values: "0+60x60 stale"
      - series: 'ticketing_waiters{job="ticketing", instance="a"}'
        values: "5x120"
      - series: 'ticketing_gate_limit{job="ticketing", instance="a", gate="waiters"}'
        values: "100000x120"
      - series: 'ticketing_holds_expired_total{job="ticketing", instance="a"}'
        values: "0x120"
      - series: 'ticketing_acquires_total{job="ticketing", instance="a", outcome="granted_after_wait"}'
        values: "0+1x120"
      - series: 'ticketing_job_state{job="ticketing", instance="a", key="nightly-report", state="running", problem=""}'
        values: "1x120"
      - series: 'ticketing_job_last_success_timestamp_seconds{job="ticketing", instance="a", key="nightly-report"}'
        values: "0x120"
      - series: 'ticketing_job_problems_unlisted{job="ticketing", instance="a"}'
        values: "0x120"
    promql_expr_test:
      - expr: count_over_time(ALERTS[2h])
        eval_time: 2h
        exp_samples: []
  # Service discovery replaces a pod of one cluster, then drops all nodes of the other, and finally every node.
  - interval: 1m
    input_series:
      - series: 'up{job="ticketing", namespace="shop", instance="a", pod="a"}'
        values: "1x4 stale"
      - series: 'up{job="ticketing", namespace="shop", instance="b", pod="a"}'
        values: "_x6 1x94 stale"
      - series: 'up{job="ticketing", namespace="locks", instance="c", pod="c"}'
        values: "1x19 stale"
    alert_rule_test:
      - eval_time: 24m
        alertname: TicketingNoTargets
        exp_alerts: []
      - eval_time: 26m
        alertname: TicketingNoTargets
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, namespace: locks}
            exp_annotations: &no_targets
              summary: "Prometheus has no target for this Ticketing service, so its other alerts cannot fire. Check the nodes and service discovery."
      - eval_time: 110m
        alertname: TicketingNoTargets
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, namespace: shop}
            exp_annotations: *no_targets
      - eval_time: 4h
        alertname: TicketingNoTargets
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing}
            exp_annotations: *no_targets
  # Labels change: in a rollout that also renames the pod and overlaps, and on a static target, which changes back.
  - interval: 1m
    input_series:
      - series: 'up{job="ticketing", namespace="locks", instance="a", pod="a", revision="1"}'
        values: "1x104 stale"
      - series: 'up{job="ticketing", namespace="locks", instance="b", pod="b", revision="2"}'
        values: "_x100 1x140"
      - series: 'up{job="ticketing", instance="c"}'
        values: "1x99 stale _x9 1x130"
      - series: 'up{job="ticketing", instance="c", namespace="shop"}'
        values: "_x100 1x9 stale"
    promql_expr_test:
      - expr: count_over_time(ALERTS[4h])
        eval_time: 4h
        exp_samples: []
  # Neither another site with the same names nor another service's new target hides a service that has gone.
  - interval: 1m
    input_series:
      - series: 'up{job="ticketing", site="west", namespace="locks", service="one", instance="a"}'
        values: "1x99 stale"
      - series: 'up{job="ticketing", site="east", namespace="locks", service="one", instance="a"}'
        values: "1x120"
      - series: 'up{job="ticketing", site="west", namespace="locks", service="two", instance="b"}'
        values: "_x100 1x20"
      - series: 'up{job="ticketing", site="north", instance="c"}'
        values: "1x99 stale"
      - series: 'up{job="ticketing", site="south", instance="d"}'
        values: "_x100 1x20"
    alert_rule_test:
      - eval_time: 106m
        alertname: TicketingNoTargets
        exp_alerts:
          - exp_labels: {severity: critical, job: ticketing, site: west, namespace: locks, service: one}
            exp_annotations: *no_targets
          - exp_labels: {severity: critical, job: ticketing, site: north}
            exp_annotations: *no_targets
  # Server a is short of memory until minute 10, and b flaps at its connection limit.
  - interval: 1m
    input_series:
      - series: 'ticketing_refusing{job="ticketing", instance="a", cause="memory"}'
        values: "1x10 0x10"
      - series: 'ticketing_refusing{job="ticketing", instance="a", cause="connections"}'
        values: "0x20"
      - series: 'ticketing_refusing{job="ticketing", instance="b", cause="connections"}'
        values: "1 0 0 1 0 0 1 0 0 1 0x10"
    alert_rule_test:
      - eval_time: 5m
        alertname: TicketingRefusing
        exp_alerts: &refusing
          - exp_labels: {severity: warning, job: ticketing, instance: a, cause: memory}
            exp_annotations: {summary: "a is refusing new work at its limit for memory. See `ticketing status`."}
          - exp_labels: {severity: warning, job: ticketing, instance: b, cause: connections}
            exp_annotations: {summary: "b is refusing new work at its limit for connections. See `ticketing status`."}
      - eval_time: 11m
        alertname: TicketingRefusing
        exp_alerts: *refusing
      - eval_time: 15m
        alertname: TicketingRefusing
        exp_alerts: []
  # One burst does not fire, nor does a series whose target has gone or has new labels.
  - interval: 1m
    input_series:
      - series: 'ticketing_refusing{job="ticketing", instance="a", cause="connections"}'
        values: "0 1 0x20"
      - series: 'ticketing_refusing{job="ticketing", instance="b", cause="memory"}'
        values: "1x3 stale"
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname="TicketingRefusing", alertstate="firing"}[20m])
        eval_time: 20m
        exp_samples: []
