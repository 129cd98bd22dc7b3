# Prometheus rules. Scrape each cluster as one job whose name starts with "quorate".
# The objective is 99.9 % of requests; burn rates follow the SRE Workbook, chapter 5.
# The ratios assume at least one request per second, so that a single failure in an idle cluster does not page.
groups:
  - name: quorate
    rules:
      - record: job:quorate_failures:ratio_rate5m
        expr: sum by (job) (rate(quorate_requests_failed_total[5m])) / clamp_min(sum by (job) (rate(quorate_requests_total[5m])), 1)
      - record: job:quorate_failures:ratio_rate30m
        expr: sum by (job) (rate(quorate_requests_failed_total[30m])) / clamp_min(sum by (job) (rate(quorate_requests_total[30m])), 1)
      - record: job:quorate_failures:ratio_rate1h
        expr: sum by (job) (rate(quorate_requests_failed_total[1h])) / clamp_min(sum by (job) (rate(quorate_requests_total[1h])), 1)
      - record: job:quorate_failures:ratio_rate6h
        expr: sum by (job) (rate(quorate_requests_failed_total[6h])) / clamp_min(sum by (job) (rate(quorate_requests_total[6h])), 1)
      - record: job:quorate_failures:ratio_rate3d
        expr: sum by (job) (rate(quorate_requests_failed_total[3d])) / clamp_min(sum by (job) (rate(quorate_requests_total[3d])), 1)
      - alert: QuorateNoLeader
        expr: max by (job, group) (quorate_group_has_leader) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: No node knows a leader of a group.
          runbook: docs/operations/runbook.md#quoratenoleader
      - alert: QuorateMajorityDown
        expr: avg by (job) (up{job=~"quorate.*"}) <= 0.5
        for: 1m
        labels: {severity: page}
        annotations:
          summary: At least half of the nodes cannot be scraped.
          runbook: docs/operations/runbook.md#quoratemajoritydown
      - alert: QuorateFastErrorBurn
        expr: >-
          job:quorate_failures:ratio_rate1h > 14.4 * 0.001 and job:quorate_failures:ratio_rate5m > 14.4 * 0.001
          or job:quorate_failures:ratio_rate6h > 6 * 0.001 and job:quorate_failures:ratio_rate30m > 6 * 0.001
        for: 2m
        labels: {severity: page}
        annotations:
          summary: Failures will use the error budget of 30 days within 5 days.
          runbook: docs/operations/runbook.md#quoratefasterrorburn
      - alert: QuorateDiskFull
        expr: quorate_disk_is_full == 1 or avg by (job) (quorate_disk_is_short) >= 0.5
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Writes are refused for lack of disk space.
          runbook: docs/operations/runbook.md#quoratediskfull
      - alert: QuorateHistorySplit
        expr: quorate_history_is_split == 1
        for: 0m
        labels: {severity: page}
        annotations:
          summary: The cluster has two committed histories, so acknowledged writes are missing.
          runbook: docs/operations/runbook.md#quoratehistorysplit
      - alert: QuorateCertificateCritical
        expr: quorate_certificate_expiry_time_seconds - time() < 2 * 24 * 3600
        for: 5m
        labels: {severity: page}
        annotations:
          summary: A certificate expires within two days, or has expired.
          runbook: docs/operations/runbook.md#quoratecertificatecritical
      - alert: QuorateSlowErrorBurn
        expr: job:quorate_failures:ratio_rate3d > 0.001 and job:quorate_failures:ratio_rate6h > 0.001
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: Fewer than 99.9 % of requests succeed.
          runbook: docs/operations/runbook.md#quorateslowerrorburn
      - alert: QuoratePeerUnreachable
        # An isolated node reports all its peers, so only nodes that know a leader count.
        expr: min by (job, peer) (quorate_peer_reachable and on (job, instance) quorate_leader_id > 0) == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Node {{ $labels.peer }} does not respond to a peer.
          runbook: docs/operations/runbook.md#quoratepeerunreachable
      - alert: QuorateDiskShort
        expr: quorate_disk_is_short == 1 or predict_linear(quorate_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: A disk is short of space, or will be full within a day.
          runbook: docs/operations/runbook.md#quoratediskshort
      - alert: QuorateDataDamaged
        expr: quorate_data_is_damaged == 1 or quorate_is_rejoining == 1 or delta(quorate_last_admission[15m]) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: The data of a node is or was lost, damaged or different.
          runbook: docs/operations/runbook.md#quoratedatadamaged
      - alert: QuorateBackgroundFailure
        expr: quorate_background_failing > 0 or increase(quorate_background_failures_total[15m]) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: A timer or task of a node has failed.
          runbook: docs/operations/runbook.md#quoratebackgroundfailure
      - alert: QuorateClockWrong
        expr: quorate_clock_error_seconds != 0 or quorate_log_time_ahead_seconds > 2 or increase(quorate_clock_jumps_total[15m]) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: The wall clock of a node is wrong or has jumped, or log time is ahead of it.
          runbook: docs/operations/runbook.md#quorateclockwrong
      - alert: QuorateLeaderFlapping
        expr: max by (job) (increase(quorate_leader_changes_total[15m]) / quorate_groups) > 4
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The leader changes often.
          runbook: docs/operations/runbook.md#quorateleaderflapping
      - alert: QuorateSlowRequests
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(quorate_request_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: More than 1 % of requests take over 500 ms.
          runbook: docs/operations/runbook.md#quorateslowrequests
      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(quorate_sync_duration_seconds_bucket[5m]))) > 0.1 or on (job, instance) quorate_disk_is_slow == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: More than 1 % of log syncs take over 100 ms.
          runbook: docs/operations/runbook.md#quorateslowdisk
      - alert: QuorateApplyLag
        expr: quorate_group_unapplied_entries > 10000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: A node is far behind its log.
          runbook: docs/operations/runbook.md#quorateapplylag
      - alert: QuorateScrapeFailed
        expr: up{job=~"quorate.*"} == 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: The metrics of {{ $labels.instance }} are missing, so its alerts cannot fire.
          runbook: docs/operations/runbook.md#quoratescrapefailed
      - alert: QuorateReplicaBehind
        expr: max by (job) (quorate_replicas_behind) > 0 or max by (job, peer) (quorate_peer_lag_entries) > 10000
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: A replica lacks writes, so it cannot take over.
          runbook: docs/operations/runbook.md#quoratereplicabehind
      - alert: QuorateQueueUnattended
        expr: >-
          max by (job, queue) (quorate_queue_jobs{state="ready"}) > 0 and max by (job, queue) (quorate_queue_workers) == 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: The queue {{ $labels.queue }} has jobs and no workers.
          runbook: docs/operations/runbook.md#quoratequeueunattended
      - alert: QuorateMixedVersions
        # Version 0.1.0 has no build_info.
        expr: count by (job) (count by (job, version) (quorate_build_info or on (job, instance) quorate_term)) > 1
        for: 2h
        labels: {severity: ticket}
        annotations:
          summary: An upgrade was not finished.
          runbook: docs/operations/runbook.md#quoratemixedversions
      - alert: QuorateAccessDenied
        expr: increase(quorate_failed_logins_total[5m]) > 20 or increase(quorate_requests_denied_total[5m]) > 20
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Clients keep sending wrong passwords or forbidden commands.
          runbook: docs/operations/runbook.md#quorateaccessdenied
      - alert: QuorateLoginsDiffer
        expr: quorate_login_problems > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: The file of a node would let in clients that the other nodes refuse.
          runbook: docs/operations/runbook.md#quorateloginsdiffer
      - alert: QuorateTrailIncomplete
        expr: increase(quorate_trail_lost_total[1h]) > 0
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: Security events could not be recorded.
          runbook: docs/operations/runbook.md#quoratetrailincomplete
      - alert: QuorateCertificateExpiring
        expr: quorate_certificate_expiry_time_seconds - time() < 14 * 24 * 3600
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: A certificate expires within two weeks.
          runbook: docs/operations/runbook.md#quoratecertificateexpiring
      - alert: QuorateRevocationListExpiring
        expr: quorate_revocation_list_expiry_time_seconds - time() < 2 * 24 * 3600
        for: 5m
        labels: {severity: page}
        annotations:
          summary: A revocation list expires within two days, or has expired.
          runbook: docs/operations/runbook.md#quoraterevocationlistexpiring
      - alert: QuorateQuotaNearlyUsed
        expr: quorate_quota_used_percent >= 90
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: A database, bucket, user or node has 90 % of its quota.
          runbook: docs/operations/runbook.md#quoratequotanearlyused
      - alert: QuorateConnectionsNearlyUsed
        expr: quorate_connections_used_percent >= 90
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The Redis or PostgreSQL port of a node has 90 % of the connections that it accepts.
          runbook: docs/operations/runbook.md#quorateconnectionsnearlyused
      - alert: QuorateReloadFailed
        expr: quorate_config_reload_failed == 1 or quorate_tls_reload_failed == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: A node has refused its configuration or certificate, and may not be able to restart.
          runbook: docs/operations/runbook.md#quoratereloadfailed
      - alert: QuorateBackupForked
        expr: max by (job) (quorate_backup_is_forked) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: Two clusters have written to one repository, or the cluster has moved.
          runbook: docs/operations/runbook.md#quoratebackupforked
      - alert: QuorateArchiveBehind
        # Only nodes with [backups] have quorate_backup_problems.
        expr: >-
          time() - max by (job) (quorate_backup_log_time_seconds) > 900 and max by (job) (quorate_backup_problems)
          or time() - max by (job) (quorate_backup_log_time_seconds) > 120 and max by (job) (quorate_archive_wal_used_percent) >= 25
        for: 1m
        labels: {severity: page}
        annotations:
          summary: The log has not been archived for 15 minutes, or its WAL will soon have a gap.
          runbook: docs/operations/runbook.md#quoratearchivebehind
      - alert: QuorateBackupStale
        expr: >-
          time() - max by (job) (max_over_time((quorate_backup_time_seconds < time() + 900)[7d:5m])) > 26 * 3600
          or max by (job) (quorate_backup_time_seconds) > time() + 900
          or max by (job) (quorate_backup_log_time_seconds) > time() + 900
          or time() - max by (job) (quorate_backup_log_time_seconds) > 900 < 7 * 24 * 3600
          or max by (job) (quorate_backup_problems) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The last backup is older than 26 hours or dated in the future, the log is not archived or has a gap, a prune fails, or a restore test fails or lacks room.
          runbook: docs/operations/runbook.md#quoratebackupstale
      - alert: QuorateRestoreUntested
        expr: >-
          time() - max by (job) (quorate_restore_test_time_seconds) > 9 * 24 * 3600
          or max by (job) (quorate_restore_test_time_seconds) > time() + 900
          or (max by (job) (quorate_backup_time_seconds offset 9d) unless on (job) quorate_restore_test_time_seconds)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: No restore test has passed for nine days.
          runbook: docs/operations/runbook.md#quoraterestoreuntested
      - alert: QuorateUpgradeNotFinalized
        expr: min by (job) (quorate_format_version) > max by (job) (quorate_cluster_format_version)
        for: 2h
        labels: {severity: info}
        annotations:
          summary: The cluster still uses the format of the previous version.
          runbook: docs/operations/runbook.md#quorateupgradenotfinalized
      - alert: QuorateRunsPaused
        expr: max by (job, workflow) (quorate_workflow_runs{status="paused"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Runs of a workflow are paused and wait for a person.
          runbook: docs/operations/runbook.md#quoraterunspaused
      - record: workflow:quorate_failed_runs:max
        expr: max by (job, workflow) (quorate_workflow_runs{status="failed"})
      - alert: QuorateRunsFailed
        # Failed runs are kept for days, so only a rise counts. A new workflow may have some at its first scrape.
        expr: >-
          workflow:quorate_failed_runs:max > min_over_time(workflow:quorate_failed_runs:max[1h])
          or (workflow:quorate_failed_runs:max > 0 unless last_over_time(workflow:quorate_failed_runs:max[1h] offset 1h))
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Runs of a workflow have failed within the last hour.
          runbook: docs/operations/runbook.md#quoraterunsfailed
      - alert: QuorateTicketsWaiting
        expr: max by (job) (quorate_oldest_ticket_seconds) > 60
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Work that PostgreSQL has committed does not reach the cluster.
          runbook: docs/operations/runbook.md#quorateticketswaiting
      - alert: QuorateSqlBlocked
        expr: max by (job) (max_over_time(quorate_sql_oldest_blocker_seconds[2m])) > 30
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: SQL transactions wait for one that has been open for over 30 seconds.
          runbook: docs/operations/runbook.md#quoratesqlblocked
      - alert: QuoratePostgresqlDown
        expr: max by (job) (quorate_postgresql_is_serving) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: PostgreSQL has no primary that can commit.
          runbook: docs/operations/runbook.md#quoratepostgresqldown
      - alert: QuoratePostgresqlDiskShort
        expr: quorate_postgresql_disk_is_short == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: A disk is too full for a primary of PostgreSQL that writes.
          runbook: docs/operations/runbook.md#quoratepostgresqldiskshort
      - alert: QuoratePostgresqlWraparound
        expr: max by (job) (quorate_postgresql_transaction_id_age) > 1e9
        for: 5m
        labels: {severity: page}
        annotations:
          summary: PostgreSQL has used half of its transaction ids without freezing old rows.
          runbook: docs/operations/runbook.md#quoratepostgresqlwraparound
      - alert: QuoratePostgresqlStandbyBehind
        expr: >-
          max by (job) (quorate_postgresql_standbys_missing) > 0
          or max by (job) (quorate_postgresql_standby_lag_seconds) > 60
          or max by (job) (quorate_postgresql_standby_lag_bytes) > 2 ^ 30
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: A standby of PostgreSQL does not replicate, or is far behind.
          runbook: docs/operations/runbook.md#quoratepostgresqlstandbybehind
      - alert: QuoratePostgresqlConnections
        expr: max by (job) (quorate_postgresql_connections / quorate_postgresql_connections_max) >= 0.9
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: At least 90 % of the connections to PostgreSQL are in use.
          runbook: docs/operations/runbook.md#quoratepostgresqlconnections
      - alert: QuoratePostgresqlLongTransaction
        expr: max by (job) (quorate_postgresql_oldest_transaction_seconds) > 3600
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: A transaction in PostgreSQL has been open for over an hour.
          runbook: docs/operations/runbook.md#quoratepostgresqllongtransaction
      - alert: QuoratePostgresqlBlocked
        expr: max by (job) (max_over_time(quorate_postgresql_longest_block_seconds[2m])) > 30
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: A query in PostgreSQL has waited for a lock for over 30 seconds.
          runbook: docs/operations/runbook.md#quoratepostgresqlblocked
      - alert: QuoratePostgresqlSlotLost
        expr: max by (job) (quorate_postgresql_slots_lost) > 0
        for: 0m
        labels: {severity: page}
        annotations:
          summary: A replication slot is lost, so its consumer lacks changes.
          runbook: docs/operations/runbook.md#quoratepostgresqlslotlost
      - alert: QuoratePostgresqlSlotAtRisk
        expr: max by (job) (quorate_postgresql_slots_at_risk) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: A failover could lose a replication slot that should survive it.
          runbook: docs/operations/runbook.md#quoratepostgresqlslotatrisk
      - alert: QuoratePostgresqlSlotForgotten
        expr: max by (job) (quorate_postgresql_slots_forgotten) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: A replication slot keeps WAL that its consumer does not take.
          runbook: docs/operations/runbook.md#quoratepostgresqlslotforgotten
      - alert: QuoratePostgresqlDegraded
        expr: max by (job) (quorate_postgresql_problems) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: PostgreSQL has a problem that its status names.
          runbook: docs/operations/runbook.md#quoratepostgresqldegraded
      - alert: QuorateDrill
        expr: quorate_drill_remaining_seconds > 0
        for: 0m
        labels: {severity: info}
        annotations:
          summary: A failure drill is in progress.
          runbook: docs/operations/runbook.md#quoratedrill
      - alert: QuorateDeadLetters
        expr: max by (job, queue) (quorate_queue_jobs{state="failed"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Jobs have used all their attempts.
          runbook: docs/operations/runbook.md#quoratedeadletters
      - alert: QuorateWorkUndone
        expr: max by (job) (quorate_overdue_streams + quorate_undelivered_tickets) > 0 or max by (job) (quorate_unknown_tasks) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Old events, unknown tasks, or starts and signals that have failed, wait for a person.
          runbook: docs/operations/runbook.md#quorateworkundone
      - alert: QuorateRestarted
        expr: changes(quorate_start_time_seconds[15m]) > 0
        for: 0m
        labels: {severity: info}
        annotations:
          summary: A node has restarted.
          runbook: docs/operations/runbook.md#quoraterestarted
