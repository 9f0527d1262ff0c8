# Alerts for Prometheus. The `runbook` annotation of each alert names the section that says what to do.
# The unit tests are in covenant.test.yml.
# The jobs that scrape coordinators and participants have names that begin with "covenant".
# The coordinators of one log on etcd share a job that no other log uses.
groups:
  - name: covenant
    rules:
      - alert: CovenantDown
        expr: up{job=~"covenant.*"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is not responding. Its prepared branches keep their holds"
          runbook: docs/operating/runbook.md#covenantdown

      - alert: CovenantRestarting
        expr: changes(process_start_time_seconds{job=~"covenant.*"}[15m]) > 3
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} started {{ $value }} times within 15 minutes"
          runbook: docs/operating/runbook.md#covenantrestarting

      - alert: CovenantNotReady
        expr: covenant_ready == 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is not ready: the check {{ $labels.check }} is failing"
          runbook: docs/operating/runbook.md#covenantnotready

      - alert: CovenantInDoubt
        expr: |
          time() - covenant_in_doubt_oldest_start_timestamp_seconds > 300
          or time() - covenant_branches_in_doubt_oldest_start_timestamp_seconds > 300
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.participant }} at {{ $labels.instance }} has had a branch in doubt for {{ $value | humanizeDuration }}"
          runbook: docs/operating/runbook.md#covenantindoubt

      - alert: CovenantUndecidable
        expr: covenant_undecidable > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.participant }} holds {{ $value }} branches whose decision is not in the log of {{ $labels.instance }}"
          runbook: docs/operating/runbook.md#covenantundecidable-undecidable

      - alert: CovenantParticipantAway
        expr: covenant_participant_up == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.participant }} is disconnected. Its transactions abort or wait for it"
          runbook: docs/operating/runbook.md#covenantparticipantaway

      - alert: CovenantDecidedByHand
        expr: covenant_needs{code=~"HEURISTIC_DAMAGE|HAZARD|BRANCH_COMMITTED_MANUALLY|BRANCH_LOST|COMMITS_LOST|LOG_REPLACED"} > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} branches have a heuristic mismatch or an unknown outcome ({{ $labels.code }})"
          runbook: docs/operating/runbook.md#covenantdecidedbyhand

      - alert: CovenantDatabaseUnavailable
        expr: covenant_database_up == 0
        for: 5s
        labels: { severity: page }
        annotations:
          summary: "Transactions cannot commit in the database {{ $labels.database }}; `covenant status` says why"
          runbook: docs/operating/runbook.md#covenantdatabaseunavailable-database_unavailable

      - alert: CovenantClientFailing
        expr: covenant_needs{code="CLIENT_FAILING"} > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} clients keep failing in a database that works; `covenant status` names them"
          runbook: docs/operating/runbook.md#covenantclientfailing-client_failing

      - alert: CovenantResourceNotScanned
        expr: covenant_resource_scan_age_seconds > 300
        labels: { severity: warning }
        annotations:
          summary: "No replica has scanned the XA resource {{ $labels.database }} for {{ $value | humanizeDuration }}"
          runbook: docs/operating/runbook.md#covenantresourcenotscanned-resource_not_scanned

      - alert: CovenantBranchUndecided
        expr: covenant_needs{code="BRANCH_UNDECIDED"} > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The databases of {{ $labels.instance }} have branches whose decision is not in its log"
          runbook: docs/operating/runbook.md#covenantbranchundecided-branch_undecided

      - alert: CovenantBranchStuck
        expr: covenant_needs{code="BRANCH_STUCK"} > 0
        for: 5s
        labels: { severity: page }
        annotations:
          summary: "An agent of {{ $labels.instance }} cannot finish some branches, which keep their locks"
          runbook: docs/operating/runbook.md#covenantbranchstuck-branch_stuck

      # A transaction's deadline is at most a minute after its begin.
      - alert: CovenantPreparedTooLong
        expr: covenant_database_oldest_prepared_seconds > 300
        labels: { severity: warning }
        annotations:
          summary: "A branch in the database {{ $labels.database }} has held its locks for {{ $value | humanizeDuration }}"
          runbook: docs/operating/runbook.md#covenantpreparedtoolong

      # A victim is repeated automatically, so only a lasting rate needs attention.
      - alert: CovenantDeadlocks
        expr: rate(covenant_deadlocks_total[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is breaking {{ $value | printf \"%.1f\" }} deadlocks per second"
          runbook: docs/operating/runbook.md#covenantdeadlocks-deadlock

      # Each wait ends at its lock timeout, so many scrapes see none.
      - alert: CovenantBlockedByBranchInDoubt
        expr: max_over_time(covenant_lock_waits_in_doubt[2m]) > 0
        for: 3m
        labels: { severity: page }
        annotations:
          summary: "Statements in {{ $labels.participant }} keep waiting for the locks of a branch in doubt"
          runbook: docs/operating/runbook.md#covenantblockedbybranchindoubt

      - alert: CovenantQuarantined
        expr: covenant_quarantined_records > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} stored records of {{ $labels.instance }} cannot be decoded"
          runbook: docs/operating/runbook.md#covenantquarantined

      - alert: CovenantAlarm
        expr: increase(covenant_alarms_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} raised the alarm {{ $labels.code }}"
          runbook: docs/operating/runbook.md#covenantalarm

      - alert: CovenantNotificationsHeld
        expr: covenant_notify_held + covenant_notify_failed > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} {{ $labels.channel }} notifications need an operator"
          runbook: docs/operating/runbook.md#covenantnotificationsheld

      - alert: CovenantNotificationsLate
        expr: covenant_notify_oldest_unsent_seconds > 900
        labels: { severity: warning }
        annotations:
          summary: "A notification by {{ $labels.channel }} is still unsent after 15 minutes"
          runbook: docs/operating/runbook.md#covenantnotificationslate

      - alert: CovenantSlowLog
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(covenant_log_force_duration_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The p99 fsync time of {{ $labels.instance }}'s log is {{ $value | humanizeDuration }}"
          runbook: docs/operating/runbook.md#covenantslowlog

      - alert: CovenantDeadlines
        expr: |
          sum by (job, instance) (rate(covenant_aborts_total{reason="DEADLINE_EXCEEDED"}[5m]))
            / sum by (job, instance) (rate(covenant_transactions_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the transactions abort because votes are missing"
          runbook: docs/operating/runbook.md#covenantdeadlines

      - alert: CovenantRefusing
        expr: |
          rate(covenant_refused_calls_total{reason="EXHAUSTED"}[5m]) > 0
          or covenant_needs{code="PARTICIPANT_EXHAUSTED"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses transactions because a limit is reached"
          runbook: docs/operating/runbook.md#covenantrefusing

      - alert: CovenantConsumerStalled
        expr: covenant_consumer_stalled == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The consumer {{ $labels.consumer }} has stopped delivering. `covenant status` says why"
          runbook: docs/operating/runbook.md#covenantconsumerstalled-consumer_stalled

      - alert: CovenantConsumerBehind
        expr: time() - covenant_consumer_oldest_timestamp_seconds > 900
        labels: { severity: warning }
        annotations:
          summary: "An event has waited for the consumer {{ $labels.consumer }} for more than 15 minutes"
          runbook: docs/operating/runbook.md#covenantconsumerbehind-covenantrelaybehind-covenanteventsexpiring-consumer_behind

      - alert: CovenantRelayBehind
        expr: covenant_relay_oldest_unsent_age_seconds > 900
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is sending events that are more than 15 minutes old"
          runbook: docs/operating/runbook.md#covenantconsumerbehind-covenantrelaybehind-covenanteventsexpiring-consumer_behind

      - alert: CovenantEventsExpiring
        expr: covenant_consumer_retention_used_ratio >= 0.5
        labels: { severity: page }
        annotations:
          summary: "The consumer {{ $labels.consumer }} is behind by {{ $value | humanizePercentage }} of the feed's retention"
          runbook: docs/operating/runbook.md#covenantconsumerbehind-covenantrelaybehind-covenanteventsexpiring-consumer_behind

      - alert: CovenantDeadLetters
        expr: covenant_consumer_dead_letters > 0
        labels: { severity: warning }
        annotations:
          summary: "The consumer {{ $labels.consumer }} has {{ $value }} dead letters"
          runbook: docs/operating/runbook.md#covenantdeadletters-dead_letters

      - alert: CovenantOutboxSlot
        expr: covenant_outbox_slot_retained_bytes > 2 ^ 30
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "PostgreSQL keeps {{ $value | humanize1024 }}B of WAL for the slot of {{ $labels.instance }}"
          runbook: docs/operating/runbook.md#covenantoutboxslot

      - alert: CovenantSagaStuck
        expr: covenant_sagas_open{state="STUCK"} > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} sagas need an operator"
          runbook: docs/operating/runbook.md#covenantsagastuck-saga_stuck

      - alert: CovenantServiceStalled
        expr: covenant_service_stalled > 0
        labels: { severity: warning }
        annotations:
          summary: "Sagas wait for the service {{ $labels.service }}, which is missing or failing. `covenant status` says why"
          runbook: docs/operating/runbook.md#covenantservicestalled-service_away-service_failing

      - alert: CovenantSagaDelayed
        expr: covenant_needs{code="SAGA_DELAYED"} > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} sagas have a compensation that keeps failing, or wait long for a Retry-After"
          runbook: docs/operating/runbook.md#covenantsagadelayed-saga_delayed

      - alert: CovenantCompensationFailed
        expr: increase(covenant_saga_failed_compensations_total[10m]) > 0
        labels: { severity: page }
        annotations:
          summary: "A step of a saga could not be compensated"
          runbook: docs/operating/runbook.md#covenantcompensationfailed

      - alert: CovenantSagaOld
        expr: time() - covenant_saga_oldest_start_timestamp_seconds{state!="STUCK"} > 2 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A saga that started more than two days ago is still {{ $labels.state }}"
          runbook: docs/operating/runbook.md#covenantsagaold

      - alert: CovenantSagaRetries
        expr: rate(covenant_saga_retries_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Steps of sagas have been failing for 10 minutes"
          runbook: docs/operating/runbook.md#covenantsagaretries

      - alert: CovenantClock
        expr: |
          rate(covenant_refused_calls_total{reason="CREATED_AHEAD"}[5m]) > 0
          or covenant_ready{check="clock"} == 0
        labels: { severity: warning }
        annotations:
          summary: "Clocks differ by more than a minute at {{ $labels.instance }}, so transactions are refused"
          runbook: docs/operating/runbook.md#covenantclock

      - alert: CovenantOrderForgotten
        expr: covenant_needs{code=~"DRAINED|RETRIES_PAUSED"} > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "An admin command has been in effect for an hour and may have been forgotten: {{ $labels.code }}"
          runbook: docs/operating/runbook.md#covenantorderforgotten

      - alert: CovenantBackupLate
        expr: time() - max by (job) (covenant_site_backup_due_timestamp_seconds) > 0
        labels: { severity: warning }
        annotations:
          summary: "The site backup of {{ $labels.job }} was due {{ $value | humanizeDuration }} ago"
          runbook: docs/operating/runbook.md#covenantbackuplate

      - alert: CovenantCertificateExpiring
        expr: covenant_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a certificate ({{ $labels.certificate }}) has less than 14 days left"
          runbook: docs/operating/runbook.md#covenantcertificateexpiring-certificate_expiring

      - alert: CovenantInsecure
        expr: covenant_insecure == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs with --insecure: anybody who can reach it has full access"
          runbook: docs/operating/runbook.md#covenantinsecure

      - alert: CovenantTlsFiles
        expr: covenant_tls_files_unusable == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed TLS files, and would fail to restart"
          runbook: docs/operating/runbook.md#covenanttlsfiles-tls_files

      - alert: CovenantNoOwner
        expr: max by (job) (covenant_cluster_owner) == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "No coordinator of {{ $labels.job }} owns the log, so no transaction can be decided"
          runbook: docs/operating/runbook.md#covenantnoowner

      - alert: CovenantNoStandby
        expr: covenant_cluster_standbys == 0 and covenant_cluster_owner == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No coordinator can take over from {{ $labels.instance }}"
          runbook: docs/operating/runbook.md#covenantnostandby-no_standby

      - alert: CovenantStandbyLacksDatabase
        expr: covenant_needs{code="STANDBY_LACKS_DATABASE"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A standby of {{ $labels.instance }} cannot use a database, so transactions would abort after a takeover"
          runbook: docs/operating/runbook.md#covenantstandbylacksdatabase-standby_lacks_database

      - alert: CovenantEtcdFilling
        expr: covenant_etcd_kept_bytes / covenant_etcd_max_kept_bytes > 0.6 and covenant_cluster_owner == 1
        labels: { severity: page }
        annotations:
          summary: "The log on etcd is at {{ $value | humanizePercentage }} of the size at which new work is refused"
          runbook: docs/operating/runbook.md#covenantetcdfilling-etcd_full

      - alert: CovenantEtcdNearQuota
        expr: max by (job) (covenant_etcd_database_bytes / (covenant_etcd_quota_bytes > 0)) > 0.7
        labels: { severity: page }
        annotations:
          summary: "The database of etcd is at {{ $value | humanizePercentage }} of its quota, at which it refuses all writes"
          runbook: docs/operating/runbook.md#covenantetcdnearquota-etcd_filling

      - alert: CovenantEtcdNotCompacted
        expr: covenant_needs{code="ETCD_NOT_COMPACTED"} > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not allowed to compact the history of etcd, which grows until etcd is full"
          runbook: docs/operating/runbook.md#covenantetcdnotcompacted-etcd_not_compacted

      - alert: CovenantLogDatabase
        expr: covenant_needs{code=~"LOG_NOT_VACUUMED|LOG_UNSAFE|LOG_LOGIN_FAILS"} > 0
        labels: { severity: warning }
        annotations:
          summary: "The PostgreSQL with the log of {{ $labels.instance }} needs an operator: {{ $labels.code }}"
          runbook: docs/operating/runbook.md#covenantlogdatabase

      - alert: CovenantFencesWait
        expr: covenant_needs{code="FENCES_WAIT"} > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not heard from every participant since a cold start, so orphans keep their locks"
          runbook: docs/operating/runbook.md#covenantfenceswait-fences_wait

      - alert: CovenantTakeOvers
        expr: max by (job) (covenant_cluster_term) - max by (job) (covenant_cluster_term offset 15m > 0) > 5
        labels: { severity: warning }
        annotations:
          summary: "The log of {{ $labels.job }} changed its owner {{ $value }} times within 15 minutes"
          runbook: docs/operating/runbook.md#covenanttakeovers-deposed
