# Unit tests of covenant.yml: promtool test rules covenant.test.yml. Each alert fires when it should, and not before.
rule_files: [covenant.yml]
evaluation_interval: 1m

tests:
  - name: a site backup that is late across a takeover, until the next one is complete
    interval: 1m
    input_series:
      - { series: 'covenant_site_backup_due_timestamp_seconds{job="covenant", instance="c1"}', values: "120x3 stale" }
      - { series: 'covenant_site_backup_due_timestamp_seconds{job="covenant", instance="c2"}', values: "_x4 120 900" }
    alert_rule_test:
      - { alertname: CovenantBackupLate, eval_time: 2m }
      - alertname: CovenantBackupLate
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, job: covenant }
            exp_annotations:
              summary: "The site backup of covenant was due 2m 0s ago"
              runbook: docs/operating/runbook.md#covenantbackuplate
      - { alertname: CovenantBackupLate, eval_time: 5m }

  - name: notifications that do not go out
    interval: 1m
    input_series:
      - { series: 'covenant_notify_held{channel="email"}', values: "0 2" }
      - { series: 'covenant_notify_failed{channel="email"}', values: "0 1" }
      - { series: 'covenant_notify_oldest_unsent_seconds{channel="push"}', values: "900 960" }
    alert_rule_test:
      - { alertname: CovenantNotificationsHeld, eval_time: 0m }
      - alertname: CovenantNotificationsHeld
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, channel: email }
            exp_annotations:
              summary: "3 email notifications need an operator"
              runbook: docs/operating/runbook.md#covenantnotificationsheld
      - { alertname: CovenantNotificationsLate, eval_time: 0m }
      - alertname: CovenantNotificationsLate
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, channel: push }
            exp_annotations:
              summary: "A notification by push is still unsent after 15 minutes"
              runbook: docs/operating/runbook.md#covenantnotificationslate

  - name: deadlocks that are frequent, rare or one burst, and waits behind a branch in doubt that recur or do not
    interval: 1m
    input_series:
      - { series: 'covenant_deadlocks_total{instance="c1"}', values: "0x5 30+30x20" }
      - { series: 'covenant_deadlocks_total{instance="rare"}', values: "0+5x25" }
      - { series: 'covenant_deadlocks_total{instance="burst"}', values: "0x5 900x20" }
      - { series: 'covenant_lock_waits_in_doubt{participant="orders"}', values: "0 2 0 1 0 3 0x9" }
      - { series: 'covenant_lock_waits_in_doubt{participant="stock"}', values: "0 2 0x13" }
    alert_rule_test:
      - { alertname: CovenantDeadlocks, eval_time: 15m }
      - alertname: CovenantDeadlocks
        eval_time: 17m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1 }
            exp_annotations:
              summary: "c1 is breaking 0.5 deadlocks per second"
              runbook: docs/operating/runbook.md#covenantdeadlocks-deadlock
      - { alertname: CovenantBlockedByBranchInDoubt, eval_time: 3m }
      - alertname: CovenantBlockedByBranchInDoubt
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: page, participant: orders }
            exp_annotations:
              summary: "Statements in orders keep waiting for the locks of a branch in doubt"
              runbook: docs/operating/runbook.md#covenantblockedbybranchindoubt
      - { alertname: CovenantBlockedByBranchInDoubt, eval_time: 9m }

  - name: databases, one of which is healthy and has a foreign transaction
    interval: 1m
    input_series:
      - { series: 'covenant_database_up{database="orders"}', values: "1 0x5" }
      - { series: 'covenant_database_up{database="stock"}', values: "1 0 1x4" }
      - { series: 'covenant_database_branches{database="stock", state="FOREIGN"}', values: "1x6" }
      - { series: 'covenant_database_oldest_prepared_seconds{database="orders"}', values: "180+60x6" }
      - { series: 'covenant_database_oldest_prepared_seconds{database="stock"}', values: "59x6" }
      - { series: 'covenant_needs{instance="c1", code="BRANCH_UNDECIDED"}', values: "0 1x5" }
      - { series: 'covenant_resource_scan_age_seconds{database="broker"}', values: "240+60x6" }
      - { series: 'covenant_needs{instance="c1", code="CLIENT_FAILING"}', values: "0 2x5" }
      - { series: 'covenant_needs{instance="c1", code="BRANCH_STUCK"}', values: "0 1x5" }
      - { series: 'covenant_needs{instance="c1", code="BRANCH_COMMITTED_MANUALLY"}', values: "0x1 2x4" }
      - { series: 'covenant_needs{instance="c1", code="BRANCH_LOST"}', values: "0x1 3x4" }
    alert_rule_test:
      - { alertname: CovenantDatabaseUnavailable, eval_time: 1m }
      - alertname: CovenantDatabaseUnavailable
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, database: orders }
            exp_annotations:
              summary: "Transactions cannot commit in the database orders; `covenant status` says why"
              runbook: docs/operating/runbook.md#covenantdatabaseunavailable-database_unavailable
      - { alertname: CovenantClientFailing, eval_time: 2m }
      - alertname: CovenantClientFailing
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, code: CLIENT_FAILING }
            exp_annotations:
              summary: "2 clients keep failing in a database that works; `covenant status` names them"
              runbook: docs/operating/runbook.md#covenantclientfailing-client_failing
      - { alertname: CovenantResourceNotScanned, eval_time: 1m }
      - alertname: CovenantResourceNotScanned
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, database: broker }
            exp_annotations:
              summary: "No replica has scanned the XA resource broker for 6m 0s"
              runbook: docs/operating/runbook.md#covenantresourcenotscanned-resource_not_scanned
      - { alertname: CovenantBranchUndecided, eval_time: 1m }
      - alertname: CovenantBranchUndecided
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1, code: BRANCH_UNDECIDED }
            exp_annotations:
              summary: "The databases of c1 have branches whose decision is not in its log"
              runbook: docs/operating/runbook.md#covenantbranchundecided-branch_undecided
      - { alertname: CovenantBranchStuck, eval_time: 1m }
      - alertname: CovenantBranchStuck
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1, code: BRANCH_STUCK }
            exp_annotations:
              summary: "An agent of c1 cannot finish some branches, which keep their locks"
              runbook: docs/operating/runbook.md#covenantbranchstuck-branch_stuck
      - { alertname: CovenantPreparedTooLong, eval_time: 2m }
      - alertname: CovenantPreparedTooLong
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, database: orders }
            exp_annotations:
              summary: "A branch in the database orders has held its locks for 6m 0s"
              runbook: docs/operating/runbook.md#covenantpreparedtoolong
      - { alertname: CovenantDecidedByHand, eval_time: 1m }
      - alertname: CovenantDecidedByHand
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1, code: BRANCH_COMMITTED_MANUALLY }
            exp_annotations:
              summary: "2 branches have a heuristic mismatch or an unknown outcome (BRANCH_COMMITTED_MANUALLY)"
              runbook: docs/operating/runbook.md#covenantdecidedbyhand
          - exp_labels: { severity: page, instance: c1, code: BRANCH_LOST }
            exp_annotations:
              summary: "3 branches have a heuristic mismatch or an unknown outcome (BRANCH_LOST)"
              runbook: docs/operating/runbook.md#covenantdecidedbyhand

  - name: a slot that is held back
    interval: 1m
    input_series:
      - { series: 'covenant_outbox_slot_retained_bytes{instance="r1"}', values: "0 2147483648x5" }
      - { series: 'covenant_outbox_slot_retained_bytes{instance="r2"}', values: "50000000x6" }
    alert_rule_test:
      - { alertname: CovenantOutboxSlot, eval_time: 2m }
      - alertname: CovenantOutboxSlot
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, instance: r1 }
            exp_annotations:
              summary: "PostgreSQL keeps 2GiB of WAL for the slot of r1"
              runbook: docs/operating/runbook.md#covenantoutboxslot

  - name: a process that is gone or comes and goes
    interval: 1m
    input_series:
      - { series: 'up{job="covenant-coordinator", instance="c1"}', values: "1 1 0x20" }
      - { series: 'up{job="other", instance="x"}', values: "0x20" }
      - { series: 'process_start_time_seconds{job="covenant-ledger", instance="a"}', values: "1 1 2 3 4 5x20" }
      - { series: 'process_start_time_seconds{job="covenant-ledger", instance="b"}', values: "1 1 1 1 1 2x20" }
    alert_rule_test:
      - { alertname: CovenantDown, eval_time: 2m }
      - alertname: CovenantDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: page, job: covenant-coordinator, instance: c1 }
            exp_annotations:
              summary: "c1 is not responding. Its prepared branches keep their holds"
              runbook: docs/operating/runbook.md#covenantdown
      - alertname: CovenantRestarting
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: page, job: covenant-ledger, instance: a }
            exp_annotations:
              summary: "a started 4 times within 15 minutes"
              runbook: docs/operating/runbook.md#covenantrestarting

  - name: a consumer that does not keep up
    interval: 1m
    input_series:
      - { series: 'covenant_consumer_oldest_timestamp_seconds{consumer="c"}', values: "0x20" }
      - { series: 'covenant_consumer_retention_used_ratio{consumer="c"}', values: "0 0.4 0.5" }
      - { series: 'covenant_consumer_dead_letters{consumer="c"}', values: "0 0 2" }
      - { series: 'covenant_relay_oldest_unsent_age_seconds{instance="r"}', values: "0 900 901" }
    alert_rule_test:
      - { alertname: CovenantRelayBehind, eval_time: 1m }
      - alertname: CovenantRelayBehind
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, instance: r }
            exp_annotations:
              summary: "r is sending events that are more than 15 minutes old"
              runbook: docs/operating/runbook.md#covenantconsumerbehind-covenantrelaybehind-covenanteventsexpiring-consumer_behind
      - { alertname: CovenantConsumerBehind, eval_time: 15m }
      - alertname: CovenantConsumerBehind
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, consumer: c }
            exp_annotations:
              summary: "An event has waited for the consumer c for more than 15 minutes"
              runbook: docs/operating/runbook.md#covenantconsumerbehind-covenantrelaybehind-covenanteventsexpiring-consumer_behind
      - { alertname: CovenantEventsExpiring, eval_time: 1m }
      - alertname: CovenantEventsExpiring
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, consumer: c }
            exp_annotations:
              summary: "The consumer c is behind by 50% of the feed's retention"
              runbook: docs/operating/runbook.md#covenantconsumerbehind-covenantrelaybehind-covenanteventsexpiring-consumer_behind
      - { alertname: CovenantDeadLetters, eval_time: 1m }
      - alertname: CovenantDeadLetters
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, consumer: c }
            exp_annotations:
              summary: "The consumer c has 2 dead letters"
              runbook: docs/operating/runbook.md#covenantdeadletters-dead_letters

  - name: work that has stopped
    interval: 1m
    input_series:
      - { series: 'covenant_consumer_stalled{consumer="c"}', values: "0 1 1 0" }
      - { series: 'covenant_service_stalled{service="s"}', values: "0 0 1 0" }
      - { series: 'covenant_undecidable{participant="b", instance="c1"}', values: "0 22 22 0" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 3m }
    alert_rule_test:
      - { alertname: CovenantConsumerStalled, eval_time: 1m }
      - alertname: CovenantConsumerStalled
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, consumer: c }
            exp_annotations:
              summary: "The consumer c has stopped delivering. `covenant status` says why"
              runbook: docs/operating/runbook.md#covenantconsumerstalled-consumer_stalled
      - { alertname: CovenantServiceStalled, eval_time: 1m }
      - alertname: CovenantServiceStalled
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, service: s }
            exp_annotations:
              summary: "Sagas wait for the service s, which is missing or failing. `covenant status` says why"
              runbook: docs/operating/runbook.md#covenantservicestalled-service_away-service_failing
      - { alertname: CovenantUndecidable, eval_time: 1m }
      - alertname: CovenantUndecidable
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, participant: b, instance: c1 }
            exp_annotations:
              summary: "b holds 22 branches whose decision is not in the log of c1"
              runbook: docs/operating/runbook.md#covenantundecidable-undecidable

  - name: sagas
    interval: 1m
    input_series:
      - { series: 'covenant_sagas_open{state="STUCK"}', values: "0 0 2x20" }
      - { series: 'covenant_sagas_open{state="RUNNING"}', values: "5x20" }
      - { series: 'covenant_needs{code="SAGA_DELAYED"}', values: "0 0 3x20" }
      - { series: "covenant_saga_failed_compensations_total", values: "0 0 1x20" }
      - { series: 'covenant_saga_oldest_start_timestamp_seconds{state="RUNNING"}', values: "-172700x20" }
      - { series: "covenant_saga_retries_total", values: "0+600x20" }
    alert_rule_test:
      - { alertname: CovenantSagaStuck, eval_time: 1m }
      - alertname: CovenantSagaStuck
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, state: STUCK }
            exp_annotations:
              summary: "2 sagas need an operator"
              runbook: docs/operating/runbook.md#covenantsagastuck-saga_stuck
      - { alertname: CovenantSagaDelayed, eval_time: 1m }
      - alertname: CovenantSagaDelayed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, code: SAGA_DELAYED }
            exp_annotations:
              summary: "3 sagas have a compensation that keeps failing, or wait long for a Retry-After"
              runbook: docs/operating/runbook.md#covenantsagadelayed-saga_delayed
      - { alertname: CovenantCompensationFailed, eval_time: 1m }
      - alertname: CovenantCompensationFailed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: "A step of a saga could not be compensated"
              runbook: docs/operating/runbook.md#covenantcompensationfailed
      - { alertname: CovenantSagaOld, eval_time: 1m }
      - alertname: CovenantSagaOld
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, state: RUNNING }
            exp_annotations:
              summary: "A saga that started more than two days ago is still RUNNING"
              runbook: docs/operating/runbook.md#covenantsagaold
      - { alertname: CovenantSagaRetries, eval_time: 9m }
      - alertname: CovenantSagaRetries
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "Steps of sagas have been failing for 10 minutes"
              runbook: docs/operating/runbook.md#covenantsagaretries

  - name: a process that does no work
    interval: 1m
    input_series:
      - { series: 'covenant_ready{instance="c1", check="log_writable"}', values: "1 0 1 0x20" }
      - { series: 'covenant_ready{instance="c1", check="replayed"}', values: "1x20" }
      # A ledger whose disk is full votes NO, which its coordinator cannot tell from any other NO.
      - { series: 'covenant_ready{instance="b", check="disk_has_room"}', values: "1 1 1 1 0x20" }
    alert_rule_test:
      - { alertname: CovenantNotReady, eval_time: 4m }
      - alertname: CovenantNotReady
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1, check: log_writable }
            exp_annotations:
              summary: "c1 is not ready: the check log_writable is failing"
              runbook: docs/operating/runbook.md#covenantnotready
      - alertname: CovenantNotReady
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1, check: log_writable }
            exp_annotations:
              summary: "c1 is not ready: the check log_writable is failing"
              runbook: docs/operating/runbook.md#covenantnotready
          - exp_labels: { severity: page, instance: b, check: disk_has_room }
            exp_annotations:
              summary: "b is not ready: the check disk_has_room is failing"
              runbook: docs/operating/runbook.md#covenantnotready

  - name: what is in doubt, seen from both sides, and who is disconnected
    interval: 1m
    input_series:
      - series: 'covenant_in_doubt_oldest_start_timestamp_seconds{instance="c1", participant="ledger-b"}'
        values: "60x20"
      # Each of these is over before it is old.
      - series: 'covenant_in_doubt_oldest_start_timestamp_seconds{instance="c1", participant="ledger-a"}'
        values: "0+60x20"
      - { series: 'covenant_branches_in_doubt_oldest_start_timestamp_seconds{instance="b"}', values: "120x20" }
      - { series: 'covenant_in_doubt{instance="c1", participant="ledger-b"}', values: "1x20" }
      - { series: 'covenant_in_doubt{instance="c1", participant="ledger-a"}', values: "0x20" }
      - { series: 'covenant_participant_up{instance="c1", participant="ledger-b"}', values: "0x20" }
      - { series: 'covenant_participant_up{instance="c1", participant="ledger-a"}', values: "1x20" }
    alert_rule_test:
      - { alertname: CovenantInDoubt, eval_time: 6m }
      - alertname: CovenantInDoubt
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1, participant: ledger-b }
            exp_annotations:
              summary: "ledger-b at c1 has had a branch in doubt for 6m 0s"
              runbook: docs/operating/runbook.md#covenantindoubt
      - alertname: CovenantInDoubt
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1, participant: ledger-b }
            exp_annotations:
              summary: "ledger-b at c1 has had a branch in doubt for 7m 0s"
              runbook: docs/operating/runbook.md#covenantindoubt
          - exp_labels: { severity: page, instance: b }
            exp_annotations:
              summary: " at b has had a branch in doubt for 6m 0s"
              runbook: docs/operating/runbook.md#covenantindoubt
      - alertname: CovenantParticipantAway
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, participant: ledger-b }
            exp_annotations:
              summary: "ledger-b is disconnected. Its transactions abort or wait for it"
              runbook: docs/operating/runbook.md#covenantparticipantaway

  - name: what needs an operator
    interval: 1m
    input_series:
      - { series: 'covenant_needs{instance="c1", code="HEURISTIC_DAMAGE"}', values: "0 2x99" }
      - { series: 'covenant_needs{instance="c1", code="DRAINED"}', values: "0 1x99" }
      - { series: 'covenant_needs{instance="c1", code="RETRIES_PAUSED"}', values: "0x99" }
      - { series: 'covenant_quarantined_records{instance="c1"}', values: "0 3x99" }
      - { series: 'covenant_alarms_total{instance="c1", code="LOST_STATE"}', values: "0 0 1x99" }
      - { series: 'covenant_alarms_total{instance="c1", code="SUSPECT"}', values: "0x99" }
    alert_rule_test:
      - { alertname: CovenantDecidedByHand, eval_time: 0m }
      - alertname: CovenantDecidedByHand
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1, code: HEURISTIC_DAMAGE }
            exp_annotations:
              summary: "2 branches have a heuristic mismatch or an unknown outcome (HEURISTIC_DAMAGE)"
              runbook: docs/operating/runbook.md#covenantdecidedbyhand
      - { alertname: CovenantQuarantined, eval_time: 0m }
      - alertname: CovenantQuarantined
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1 }
            exp_annotations:
              summary: "3 stored records of c1 cannot be decoded"
              runbook: docs/operating/runbook.md#covenantquarantined
      - { alertname: CovenantAlarm, eval_time: 1m }
      - alertname: CovenantAlarm
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, code: LOST_STATE }
            exp_annotations:
              summary: "c1 raised the alarm LOST_STATE"
              runbook: docs/operating/runbook.md#covenantalarm
      - { alertname: CovenantOrderForgotten, eval_time: 60m }
      - alertname: CovenantOrderForgotten
        eval_time: 61m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, code: DRAINED }
            exp_annotations:
              summary: "An admin command has been in effect for an hour and may have been forgotten: DRAINED"
              runbook: docs/operating/runbook.md#covenantorderforgotten

  - name: clocks that differ, of callers and of the coordinator itself
    interval: 1m
    input_series:
      - { series: 'covenant_refused_calls_total{instance="c1", reason="CREATED_AHEAD"}', values: "0x5 60x20" }
      - { series: 'covenant_ready{instance="c2", check="clock"}', values: "1x10 0x20" }
    alert_rule_test:
      - { alertname: CovenantClock, eval_time: 5m }
      - alertname: CovenantClock
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, reason: CREATED_AHEAD }
            exp_annotations:
              summary: "Clocks differ by more than a minute at c1, so transactions are refused"
              runbook: docs/operating/runbook.md#covenantclock
      - alertname: CovenantClock
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c2, check: clock }
            exp_annotations:
              summary: "Clocks differ by more than a minute at c2, so transactions are refused"
              runbook: docs/operating/runbook.md#covenantclock

  - name: a slow log, missing votes and a bound that is reached
    interval: 1m
    input_series:
      - { series: 'covenant_log_force_duration_seconds_bucket{instance="c1", le="0.5"}', values: "0+0x30" }
      - { series: 'covenant_log_force_duration_seconds_bucket{instance="c1", le="1"}', values: "0+60x30" }
      - { series: 'covenant_log_force_duration_seconds_bucket{instance="c1", le="+Inf"}', values: "0+60x30" }
      - { series: 'covenant_log_force_duration_seconds_bucket{instance="c2", le="0.5"}', values: "0+60x30" }
      - { series: 'covenant_log_force_duration_seconds_bucket{instance="c2", le="+Inf"}', values: "0+60x30" }
      - { series: 'covenant_aborts_total{instance="c1", reason="DEADLINE_EXCEEDED"}', values: "0+60x30" }
      - { series: 'covenant_transactions_total{instance="c1", outcome="ABORTED"}', values: "0+60x30" }
      - { series: 'covenant_transactions_total{instance="c1", outcome="COMMITTED"}', values: "0+540x30" }
      - { series: 'covenant_aborts_total{instance="c2", reason="DEADLINE_EXCEEDED"}', values: "0+1x30" }
      - { series: 'covenant_transactions_total{instance="c2", outcome="COMMITTED"}', values: "0+600x30" }
      - { series: 'covenant_refused_calls_total{instance="c1", reason="EXHAUSTED"}', values: "0+60x30" }
      - { series: 'covenant_refused_calls_total{instance="c1", reason="OTHER_CONTENT"}', values: "0+60x30" }
      - { series: 'covenant_needs{instance="c2", code="PARTICIPANT_EXHAUSTED"}', values: "0 1x30" }
    alert_rule_test:
      - { alertname: CovenantSlowLog, eval_time: 5m }
      - alertname: CovenantSlowLog
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1 }
            exp_annotations:
              summary: "The p99 fsync time of c1's log is 995ms"
              runbook: docs/operating/runbook.md#covenantslowlog
      - { alertname: CovenantDeadlines, eval_time: 5m }
      - alertname: CovenantDeadlines
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1 }
            exp_annotations:
              summary: "10% of the transactions abort because votes are missing"
              runbook: docs/operating/runbook.md#covenantdeadlines
      - { alertname: CovenantRefusing, eval_time: 5m }
      - alertname: CovenantRefusing
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, reason: EXHAUSTED }
            exp_annotations:
              summary: "c1 refuses transactions because a limit is reached"
              runbook: docs/operating/runbook.md#covenantrefusing
          - exp_labels: { severity: warning, instance: c2, code: PARTICIPANT_EXHAUSTED }
            exp_annotations:
              summary: "c2 refuses transactions because a limit is reached"
              runbook: docs/operating/runbook.md#covenantrefusing

  - name: certificates and clear text
    interval: 1m
    input_series:
      # 14 days and 10 minutes.
      - { series: 'covenant_certificate_expiry_timestamp_seconds{instance="c1", certificate="own"}', values: "1210200x70" }
      - { series: 'covenant_certificate_expiry_timestamp_seconds{instance="c1", certificate="authority"}', values: "9000000x70" }
      - { series: 'covenant_insecure{instance="c1"}', values: "1x70" }
      - { series: 'covenant_insecure{instance="c2"}', values: "0x70" }
      - { series: 'covenant_tls_files_unusable{instance="c1"}', values: "1 0 1x68" }
    alert_rule_test:
      - { alertname: CovenantCertificateExpiring, eval_time: 10m }
      - alertname: CovenantCertificateExpiring
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, certificate: own }
            exp_annotations:
              summary: "c1: a certificate (own) has less than 14 days left"
              runbook: docs/operating/runbook.md#covenantcertificateexpiring-certificate_expiring
      - { alertname: CovenantInsecure, eval_time: 59m }
      - alertname: CovenantInsecure
        eval_time: 60m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1 }
            exp_annotations:
              summary: "c1 runs with --insecure: anybody who can reach it has full access"
              runbook: docs/operating/runbook.md#covenantinsecure
      - { alertname: CovenantTlsFiles, eval_time: 3m }
      - alertname: CovenantTlsFiles
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1 }
            exp_annotations:
              summary: "c1 cannot use its changed TLS files, and would fail to restart"
              runbook: docs/operating/runbook.md#covenanttlsfiles-tls_files

  - name: an owner and a standby that are healthy for 20 minutes
    interval: 1m
    input_series:
      - { series: 'covenant_cluster_owner{job="covenant", instance="c1"}', values: "1x30 0x9" }
      - { series: 'covenant_cluster_owner{job="covenant", instance="c2"}', values: "0x40" }
      - { series: 'covenant_cluster_standbys{job="covenant", instance="c1"}', values: "1x20 0x19" }
      - { series: 'covenant_cluster_standbys{job="covenant", instance="c2"}', values: "0x40" }
      - { series: 'covenant_cluster_term{job="covenant", instance="c1"}', values: "0x5 50x14 55 56x18" }
      - { series: 'covenant_etcd_kept_bytes{job="covenant", instance="c1"}', values: "50x20 70x19" }
      - { series: 'covenant_etcd_max_kept_bytes{job="covenant", instance="c1"}', values: "100x40" }
      - { series: 'covenant_etcd_database_bytes{job="covenant", instance="c1"}', values: "50x20 80x19" }
      - { series: 'covenant_etcd_quota_bytes{job="covenant", instance="c1"}', values: "0x5 100x34" }
      - { series: 'covenant_needs{job="covenant", instance="c1", code="ETCD_NOT_COMPACTED"}', values: "0x20 1x19" }
      - { series: 'covenant_needs{job="covenant", instance="c1", code="LOG_UNSAFE"}', values: "0x20 1x19" }
      - { series: 'covenant_needs{job="covenant", instance="c1", code="FENCES_WAIT"}', values: "0x20 1x19" }
      - { series: 'covenant_needs{job="covenant", instance="c1", code="STANDBY_LACKS_DATABASE"}', values: "0x20 1x19" }
      - { series: 'covenant_ready{job="covenant", instance="c2", check="follows_log"}', values: "1x40" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 20m }
    alert_rule_test:
      - { alertname: CovenantNoOwner, eval_time: 31m }
      - alertname: CovenantNoOwner
        eval_time: 32m
        exp_alerts:
          - exp_labels: { severity: page, job: covenant }
            exp_annotations:
              summary: "No coordinator of covenant owns the log, so no transaction can be decided"
              runbook: docs/operating/runbook.md#covenantnoowner
      - { alertname: CovenantNoStandby, eval_time: 25m }
      - alertname: CovenantNoStandby
        eval_time: 26m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, job: covenant }
            exp_annotations:
              summary: "No coordinator can take over from c1"
              runbook: docs/operating/runbook.md#covenantnostandby-no_standby
      - { alertname: CovenantEtcdFilling, eval_time: 20m }
      - alertname: CovenantEtcdFilling
        eval_time: 21m
        exp_alerts:
          - exp_labels: { severity: page, instance: c1, job: covenant }
            exp_annotations:
              summary: "The log on etcd is at 70% of the size at which new work is refused"
              runbook: docs/operating/runbook.md#covenantetcdfilling-etcd_full
      - { alertname: CovenantEtcdNearQuota, eval_time: 3m }
      - alertname: CovenantEtcdNearQuota
        eval_time: 21m
        exp_alerts:
          - exp_labels: { severity: page, job: covenant }
            exp_annotations:
              summary: "The database of etcd is at 80% of its quota, at which it refuses all writes"
              runbook: docs/operating/runbook.md#covenantetcdnearquota-etcd_filling
      - { alertname: CovenantStandbyLacksDatabase, eval_time: 25m }
      - alertname: CovenantStandbyLacksDatabase
        eval_time: 26m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, job: covenant, code: STANDBY_LACKS_DATABASE }
            exp_annotations:
              summary: "A standby of c1 cannot use a database, so transactions would abort after a takeover"
              runbook: docs/operating/runbook.md#covenantstandbylacksdatabase-standby_lacks_database
      - { alertname: CovenantEtcdNotCompacted, eval_time: 20m }
      - alertname: CovenantEtcdNotCompacted
        eval_time: 21m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, job: covenant, code: ETCD_NOT_COMPACTED }
            exp_annotations:
              summary: "c1 is not allowed to compact the history of etcd, which grows until etcd is full"
              runbook: docs/operating/runbook.md#covenantetcdnotcompacted-etcd_not_compacted
      - { alertname: CovenantLogDatabase, eval_time: 20m }
      - alertname: CovenantLogDatabase
        eval_time: 21m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, job: covenant, code: LOG_UNSAFE }
            exp_annotations:
              summary: "The PostgreSQL with the log of c1 needs an operator: LOG_UNSAFE"
              runbook: docs/operating/runbook.md#covenantlogdatabase
      - { alertname: CovenantFencesWait, eval_time: 22m }
      - alertname: CovenantFencesWait
        eval_time: 23m
        exp_alerts:
          - exp_labels: { severity: warning, instance: c1, job: covenant, code: FENCES_WAIT }
            exp_annotations:
              summary: "c1 has not heard from every participant since a cold start, so orphans keep their locks"
              runbook: docs/operating/runbook.md#covenantfenceswait-fences_wait
      - { alertname: CovenantTakeOvers, eval_time: 21m }
      - alertname: CovenantTakeOvers
        eval_time: 22m
        exp_alerts:
          - exp_labels: { severity: warning, job: covenant }
            exp_annotations:
              summary: "The log of covenant changed its owner 6 times within 15 minutes"
              runbook: docs/operating/runbook.md#covenanttakeovers-deposed
