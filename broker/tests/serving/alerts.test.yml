# Cases for `promtool test rules` that need several processes or a history: three consoles, three replicas, restarts.
rule_files: [../../../deploy/monitoring/alerts.yml]
evaluation_interval: 15s
tests:
  - name: an outage of six seconds is recorded once, although a console is lost with it, and does not page
    interval: 15s
    input_series:
      - {series: 'trireme_probe_attempts_total{instance="mq0",node_id="a"}', values: 15+15x19 stale}
      - {series: 'trireme_probe_failures_total{instance="mq0",node_id="a"}', values: 0x19 stale}
      - {series: 'trireme_probe_attempts_total{instance="mq1",node_id="a"}', values: 15+15x60}
      - {series: 'trireme_probe_failures_total{instance="mq1",node_id="a"}', values: 0x19 6x40}
      - {series: 'trireme_probe_attempts_total{instance="mq2",node_id="a"}', values: 15+15x60}
      - {series: 'trireme_probe_failures_total{instance="mq2",node_id="a"}', values: 0x19 6x40}
    promql_expr_test:
      - {expr: 'round(trireme:unavailability:seconds_1h, 0.5)', eval_time: 15m, exp_samples: [{labels: '{node_id="a"}', value: 6}]}
      - &none {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 15m, exp_samples: []}

  - name: a console that is cut off does not page, and an outage pages once within a minute and a half
    interval: 15s
    input_series:
      - {series: 'trireme_probe_attempts_total{instance="mq0",node_id="a"}', values: 15+15x200}
      - {series: 'trireme_probe_failures_total{instance="mq0",node_id="a"}', values: 15+15x200}
      - {series: 'trireme_probe_attempts_total{instance="mq1",node_id="a"}', values: 15+15x200}
      - {series: 'trireme_probe_failures_total{instance="mq1",node_id="a"}', values: 0x60 15+15x2 45x140}
      - {series: 'trireme_probe_attempts_total{instance="mq2",node_id="a"}', values: 15+15x200}
      - {series: 'trireme_probe_failures_total{instance="mq2",node_id="a"}', values: 0x60 15+15x2 45x140}
    promql_expr_test:
      - *none
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples: [{labels: '{alertname="AvailabilityAtRisk"}', value: 1}]
      - {expr: *firing, eval_time: 25m, exp_samples: []}

  - name: ten minutes without any console or broker are recorded, and none while one broker is left
    interval: 1m
    input_series:
      - {series: 'trireme_probe_attempts_total{instance="mq0",node_id="a"}', values: 60+60x4 stale}
      - {series: 'trireme_probe_failures_total{instance="mq0",node_id="a"}', values: 0x4 stale}
      - {series: 'up{job="trireme-broker",instance="mq0"}', values: 1x4 0x20}
      - {series: 'up{job="trireme-broker",instance="mq1"}', values: 1x4 0x9 1x10}
    promql_expr_test:
      - {expr: 'round(trireme:unavailability:seconds_1h)', eval_time: 25m, exp_samples: [{labels: '{node_id="a"}', value: 600}]}

  - name: failovers fire once for the group, and planned hand-overs not at all
    interval: 1m
    input_series:
      - {series: 'rocketmq_raft_unplanned_failovers_total{instance="mq0",node_id="a"}', values: 0+1x10}
      - {series: 'rocketmq_raft_unplanned_failovers_total{instance="mq1",node_id="a"}', values: 0+1x10}
      - {series: 'rocketmq_raft_failovers_total{instance="mq0",node_id="b"}', values: 0+1x10}
      - {series: 'rocketmq_raft_unplanned_failovers_total{instance="mq0",node_id="b"}', values: 0x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="RaftLeaderChangesOften"}', value: 1}]}

  - name: an abandoned group fires one alert for all topics, broker names and consoles
    interval: 1m
    input_series:
      - {series: 'rocketmq_consumer_lag_messages{node_id="a",consumer_group="g",topic="t",is_system="false"}', values: 1+9x60}
      - {series: 'rocketmq_consumer_lag_messages{node_id="b",consumer_group="g",topic="u",is_system="false"}', values: 1+9x60}
      - {series: 'rocketmq_consumer_lag_latency_milliseconds{node_id="a",consumer_group="g",topic="t",is_system="false"}', values: 0+60000x60}
      - {series: 'trireme_doctor_finding{instance="mq0",severity="warning",rule="no-consumers",consumer_group="g",topic="t"}', values: 1x60}
      - {series: 'trireme_doctor_finding{instance="mq1",severity="warning",rule="no-consumers",consumer_group="g",topic="t"}', values: 1x60}
    promql_expr_test:
      - expr: &ever count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ConsumersGone"}', value: 1}]

  - name: a stuck consumer fires the alert that names the cause, once
    interval: 1m
    input_series:
      - {series: 'rocketmq_consumer_connections{node_id="a",consumer_group="g"}', values: 1x60}
      - {series: 'rocketmq_consumer_lag_latency_milliseconds{node_id="a",consumer_group="g",topic="t",is_system="false"}', values: 0+60000x60}
      - {series: 'trireme_doctor_finding{instance="mq0",severity="warning",rule="consumer-stuck",consumer_group="g"}', values: _ 1x59}
      - {series: 'trireme_doctor_finding{instance="mq1",severity="warning",rule="consumer-stuck",consumer_group="g"}', values: _ 1x59}
    promql_expr_test:
      - {expr: *ever, eval_time: 1h, exp_samples: [{labels: '{alertname="DoctorWarning"}', value: 1}]}

  - name: a lost machine fires one alert for its replica across a change of leaders, and the doctor is silent only without any console
    interval: 1m
    input_series:
      - {series: 'rocketmq_raft_members_alive{instance="mq1",node_id="a"}', values: 2x9 stale}
      - {series: 'rocketmq_raft_members{instance="mq1",node_id="a"}', values: 3x60}
      - {series: 'rocketmq_raft_members_alive{instance="mq2",node_id="a"}', values: _x10 2x50}
      - {series: 'rocketmq_raft_members{instance="mq2",node_id="a"}', values: 3x60}
      - {series: 'up{job="trireme-console",instance="mq0"}', values: 0x60}
      - {series: 'up{job="trireme-console",instance="mq1"}', values: 1x60}
      - {series: 'trireme_doctor_last_check_timestamp_seconds{instance="mq1"}', values: 0+60x30 1800x30}
      - {series: 'trireme_doctor_finding{instance="mq1",severity="warning",rule="replica-down",broker="a"}', values: 1x60}
    promql_expr_test:
      - {expr: *ever, eval_time: 30m, exp_samples: [&down {labels: '{alertname="RaftReplicaDown"}', value: 1}]}
      - {expr: *ever, eval_time: 45m, exp_samples: [*down, {labels: '{alertname="DoctorSilent"}', value: 1}]}

  - name: what a new process counts before its first scrape fires
    interval: 1m
    input_series:
      - {series: 'rocketmq_broker_start_timestamp_seconds{instance="mq0"}', values: 0x119 7200x10}
      - {series: 'rocketmq_send_to_dlq_messages_total{instance="mq0",consumer_group="g"}', values: 1x130}
      - {series: 'rocketmq_storage_deleted_early_files_total{instance="mq0"}', values: 1x130}
      - {series: 'rocketmq_raft_divergences_total{instance="mq0"}', values: 1x130}
    promql_expr_test:
      - {expr: *firing, eval_time: 119m, exp_samples: []}
      - expr: *firing
        eval_time: 121m
        exp_samples:
          - {labels: '{alertname="DeadLetters"}', value: 1}
          - {labels: '{alertname="MessagesDeletedEarly"}', value: 1}
          - {labels: '{alertname="RaftReplicaDiverged"}', value: 1}

  - name: an error of the doctor pages although a warning reports its cause, and not beside a page for that cause
    interval: 1m
    input_series:
      - {series: 'rocketmq_consumer_lag_messages{node_id="a",consumer_group="g",topic="t",is_system="false"}', values: 1+9x30}
      - {series: 'trireme_doctor_finding{instance="mq0",severity="error",rule="no-consumers",consumer_group="g",topic="t"}', values: 1x30}
      - {series: 'up{job="trireme-namesrv",instance="mq0"}', values: 0x30}
      - {series: 'trireme_doctor_finding{instance="mq0",severity="error",rule="name-server-down"}', values: 1x30}
      - {series: 'rocketmq_raft_has_leader{instance="mq0",node_id="b"}', values: 0x30}
      - {series: 'trireme_doctor_finding{instance="mq0",severity="error",rule="no-quorum",broker="b"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, rule) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="DoctorError",rule="no-consumers"}', value: 1}
          - {labels: '{alertname="DoctorError",rule="name-server-down"}', value: 1}
          - {labels: '{alertname="RaftWithoutLeader",rule="no-quorum"}', value: 1}
