# Prometheus alerts for `ticketing serve --admin`. The scrape job must be named `ticketing`.
# The rules keep target labels such as `namespace`, so one Prometheus can monitor several servers and clusters.
groups:
  - name: ticketing
    rules:
      - alert: TicketingDown
        expr: up{job="ticketing"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is unreachable. Check the process and its admin address."
      # The targets that have appeared, or whose labels have changed, in the last 75 minutes.
      - record: instance:lock_service_new_target:up
        expr: up{job="ticketing"} and count_over_time(up{job="ticketing"}[75m:1m]) < 75
      # A target that service discovery drops has no `up` series. One service among several is missed for an hour, unless
      # a new target has one of its addresses, or its namespace and Kubernetes service: then only its labels have changed.
      - alert: TicketingNoTargets
        expr: >
          (
            group without (instance, pod) (max_over_time(up{job="ticketing"}[1h]))
            unless ignoring (instance, pod) up{job="ticketing"}
            unless ignoring (instance, pod) (max_over_time(up{job="ticketing"}[1h]) and on (instance) instance:lock_service_new_target:up)
            unless on (namespace, service) instance:lock_service_new_target:up{namespace!=""}
          )
          or on () absent(up{job="ticketing"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has no target for this Ticketing service, so its other alerts cannot fire. Check the nodes and service discovery."
      - alert: TicketingNotReady
        expr: ticketing_ready == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot grant locks. See /readyz for the reason."
      - alert: TicketingGateClosed
        expr: ticketing_gate_closed == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has reached its admission limit for {{ $labels.gate }} and is rejecting acquires as busy."
      # The gauge flaps at the limit, so the range bridges its gaps. It is shorter than `for`, so one sample does not fire.
      - alert: TicketingRefusing
        expr: max_over_time(ticketing_refusing[4m]) == 1 and ticketing_refusing
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is refusing new work at its limit for {{ $labels.cause }}. See `ticketing status`."
      - alert: TicketingNearlyFull
        expr: >
          label_replace(ticketing_locks_held, "gate", "locks", "", "") / ticketing_gate_limit > 0.75
          or label_replace(ticketing_waiters, "gate", "waiters", "", "") / ticketing_gate_limit > 0.75
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is above 75% of its limit for {{ $labels.gate }}."
      - alert: TicketingCheckpointsNearlyFull
        expr: ticketing_checkpoints / ticketing_checkpoints_limit > 0.75
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is above 75% of --max-checkpoints, at which new jobs are refused. See `ticketing checkpoints list`."
      - alert: TicketingCheckpointsNotSaved
        expr: rate(ticketing_checkpoint_sync_failures_total[5m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot save checkpoints, so jobs fail or may repeat. Check its disk and log."
      - alert: TicketingStorageFailing
        expr: ticketing_storage_failing == 1 unless rate(ticketing_checkpoint_sync_failures_total[5m]) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write its state directory. `ticketing status` shows why."
      - alert: TicketingHoldsExpire
        expr: >
          rate(ticketing_holds_expired_total[15m])
          > 0.01 + 0.05 * sum without (outcome) (rate(ticketing_acquires_total{outcome=~"granted.*"}[15m]))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Leases on {{ $labels.instance }} are expiring before release. Check for slow jobs or failed client hosts."
      # A candidate for leader waits for hours by design, so this covers only the keys that a recording rule of your own selects: see
      # "Monitor" in docs/operating.md. The series already is a duration, so the alert needs no `for`.
      - alert: TicketingLongWait
        expr: key:lock_service_watched_wait:seconds > 600
        labels:
          severity: warning
        annotations:
          summary: "A client of {{ $labels.instance }} has waited {{ $value | humanizeDuration }} for {{ $labels.key }}. `ticketing locks show` lists its holders."
      - alert: TicketingReloadFailed
        expr: ticketing_reload_failed == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejected its last reload and keeps its old credentials. `ticketing status` shows why."
      - alert: TicketingRestartWouldFail
        expr: ticketing_restart_would_fail == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} would not return from a restart, with the files on its disk. `ticketing status` shows why."
      - alert: TicketingReloadPending
        expr: ticketing_reload_pending == 1 unless (ticketing_reload_failed == 1 or ticketing_restart_would_fail == 1)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The credential files of {{ $labels.instance }} have changed, but it has not loaded them. Reload it."
      - alert: TicketingStrangers
        expr: sum without (reason) (rate(ticketing_handshake_failures_total{reason=~"wrong_secret|tls|unexpected_tls"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ $labels.instance }} are failing authentication or the TLS handshake. See the server log for their addresses."
      - alert: TicketingCertificateEnds
        expr: ticketing_certificate_expiry_timestamp_seconds - time() < 7 * 24 * 3600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. Replace it and send SIGHUP."
  - name: ticketing-cluster
    rules:
      # 1 if a node knows a leader and is ready. A leader that commits nothing is known, but no node is ready.
      - record: instance:lock_service_available:bool
        expr: ticketing_cluster_leader_known * ticketing_ready or ticketing_cluster_leader_known
      # Fires once per cluster.
      - alert: TicketingClusterWithoutLeader
        expr: >
          max without (instance, pod) (ticketing_cluster_info * ignoring (cluster_id) group_left () instance:lock_service_available:bool) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.cluster_id }} has no working leader and cannot grant locks. Run `ticketing cluster status`."
      - alert: TicketingClusterCertificateEnds
        expr: ticketing_cluster_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} for peer connections expires in {{ $value | humanizeDuration }}. Renew it (`ticketing cluster renew`), copy it to the node and send SIGHUP."
      - alert: TicketingClusterMemberGone
        expr: >
          ticketing_cluster_member_silent_seconds > 30
          or ticketing_cluster_member_lag_entries unless ticketing_cluster_member_silent_seconds
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.member }} is not responding, which reduces fault tolerance. Run `ticketing cluster status`."
      - alert: TicketingClusterTwoVoters
        expr: ticketing_cluster_voters == 2 and ticketing_cluster_leading == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The cluster of {{ $labels.instance }} has two voters, so stopping either loses the quorum. Add a third."
      - alert: TicketingClusterMemberLags
        expr: ticketing_cluster_member_lag_entries > 1000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.member }} is lagging behind the leader. Check its disk and network."
      - alert: TicketingClusterUnsteady
        expr: increase(ticketing_cluster_leaders_total[30m]) > 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} sees frequent leader changes. Check for overloaded machines, disks or links, or raise election-timeout."
      - alert: TicketingClusterSlowDisk
        expr: histogram_quantile(0.99, rate(ticketing_cluster_log_write_seconds_bucket[10m])) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Raft log writes on {{ $labels.instance }} take {{ $value | humanizeDuration }} at p99, which delays grants."
      - alert: TicketingClusterSecretRefused
        expr: ticketing_cluster_refuses_secret_in_use == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} would refuse a secret that clients use, which stops their jobs if it becomes the leader. Run `ticketing cluster status`."
      - alert: TicketingClusterWarnings
        expr: ticketing_cluster_warnings > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reports a problem such as differing credentials, a cloned peer, a slow link or a slow disk. Run `ticketing cluster status`."
  - name: ticketing-jobs
    # Only a leader reports jobs. The `service:` series replace its `instance` and `pod` with `cluster_id`, so an alert
    # belongs to the cluster. A standalone server keeps its labels.
    rules:
      # The last success of each job that is running or has a problem.
      - record: instance:lock_service_job:last_success
        expr: ticketing_job_state{state!="ok"} * ignoring (state, problem) group_left () ticketing_job_last_success_timestamp_seconds
      - record: service:lock_service_job:last_success
        expr: >
          max without (instance, pod) (
            instance:lock_service_job:last_success * ignoring (key, state, problem, cluster_id) group_left (cluster_id) ticketing_cluster_info
          )
          or (instance:lock_service_job:last_success unless ignoring (key, state, problem, cluster_id) ticketing_cluster_info)
      # This series is absent while no server reports the jobs.
      - record: service:lock_service_unlisted_problems:max
        expr: >
          max without (instance, pod) (ticketing_job_problems_unlisted * ignoring (cluster_id) group_left (cluster_id) ticketing_cluster_info)
          or (ticketing_job_problems_unlisted unless ignoring (cluster_id) ticketing_cluster_info)
      # Each job's problem. The rule repeats its previous result while an interrupted job runs again without a new
      # success, and for up to 15 minutes while no server reports the jobs. `keep_firing_for` would delay every
      # resolution, and would not preserve a pending alert.
      - record: service:lock_service_job_problem:last_success
        expr: >
          max without (state) (service:lock_service_job:last_success{problem!=""})
          or ignoring (problem) (
            service:lock_service_job_problem:last_success{problem="interrupted"}
            == ignoring (problem, state) group_left () service:lock_service_job:last_success{problem=""}
          )
          or ignoring (problem) (
            service:lock_service_job_problem:last_success
            and ignoring (key, problem) (
              count_over_time(service:lock_service_unlisted_problems:max[15m]) unless service:lock_service_unlisted_problems:max
            )
          )
      - alert: TicketingJobOverdue
        expr: max without (problem) (service:lock_service_job_problem:last_success{problem="overdue"})
        labels:
          severity: warning
        annotations:
          summary: "Job {{ $labels.key }} on {{ or $labels.cluster_id $labels.instance }} is overdue. Check its scheduler and `ticketing checkpoints list`, or retire it with `ticketing checkpoints clear`."
      # The wait lets another host retry. One alert covers both problems, so a job that alternates does not restart it.
      - alert: TicketingJobFailed
        expr: >
          max without (problem) (service:lock_service_job_problem:last_success{problem=~"failed|interrupted"})
          unless ignoring (problem) service:lock_service_job_problem:last_success{problem="overdue"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Job {{ $labels.key }} on {{ or $labels.cluster_id $labels.instance }} failed or was interrupted. `ticketing checkpoints list` shows the host and the reason."
      - alert: TicketingJobProblemsUnlisted
        expr: (service:lock_service_unlisted_problems:max or max_over_time(service:lock_service_unlisted_problems:max[15m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.cluster_id $labels.instance }} has {{ $value }} more jobs with problems than the 1,000 that alerts can name. See `ticketing checkpoints list`."
  - name: ticketing-kubernetes
    rules:
      # Needs kube-state-metrics, and the labels `namespace` and `pod` on the nodes' targets, which a ServiceMonitor adds.
      - alert: TicketingPodsOutdated
        expr: >
          kube_statefulset_status_replicas - kube_statefulset_status_replicas_updated > 0
          and on (namespace, statefulset) label_replace(up{job="ticketing"}, "statefulset", "$1", "pod", "(.+)-[0-9]+")
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.statefulset }} runs an outdated image or configuration in {{ $value }} of its pods. Run `rollout`, or set rollout.image in the chart."
