# Alerts for a fleet. docs/monitoring.md says when each fires, what it means and what to do.
groups:
  - name: strew
    rules:
      - alert: StrewProcessDown
        # The second part holds if Prometheus was started while the tracker is down: it has no list.
        expr: up{job="strew"} == 0 or absent(up{job="strew"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ or $labels.instance "the tracker" }} does not answer
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewprocessdown

      # While such a machine is scraped, StrewProcessDown fires first, for an hour.
      - alert: StrewMachinesAway
        expr: strew_tracker_nodes_away > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} misses machines that follow names: {{ $value }}; start them, or run 'strew forget HOST'"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewmachinesaway

      # The other trackers report this, also when Prometheus no longer scrapes the missing one.
      - alert: StrewTrackerAway
        expr: strew_tracker_trackers_away > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} misses other trackers: {{ $value }}; start them, or run 'strew forget HOST' or 'strew evict HOST'"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewtrackeraway

      - alert: StrewCommandFailed
        expr: strew_commands_failed > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has a new version whose hook failed"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewcommandfailed

      # A rollout in its --pause looks like one that has stopped: keep "for" above the longest pause.
      - alert: StrewRolloutStopped
        expr: strew_rollout_stopped > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "the rollout of {{ $labels.name }} has failed or stays on some waves; see 'strew status'"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewrolloutstopped

      # 5 minutes after the last byte: 2 until the window is empty, and 3 more. A machine that
      # verifies or installs what it has needs no byte.
      - alert: StrewTransferStalled
        expr: >-
          strew_transfers_active - strew_transfers_paused - strew_transfers_local > 0
          and on (job, instance)
          sum by (job, instance) (increase(strew_chunk_bytes_received_total[2m])) == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a transfer that receives nothing"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewtransferstalled

      - alert: StrewTransferPaused
        expr: strew_transfers_paused > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewtransferpaused

      - alert: StrewDiskLow
        expr: strew_disk_free_bytes < 0.05 * strew_disk_size_bytes
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewdisklow

      # 8 days. A certificate that renews itself lasts a week, and has the next alert.
      - alert: StrewEndsSoon
        expr: strew_expiry_seconds{name!="renews itself"} < 691200
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: {{ $labels.what }} {{ $labels.name }}
            {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewendssoon

      - alert: StrewCertificateTrouble
        expr: strew_certificate_trouble > 0
        for: 30m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot get, renew or save its certificate; run 'strew doctor' there"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewcertificatetrouble

      - alert: StrewQuotaNearlySpent
        expr: strew_quota_used_ratio >= 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} has spent {{ $value | humanizePercentage }} of
            {{ with $labels.name }}the uses of token {{ . }}{{ else }}its limit of {{ $labels.what }}{{ end }}
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewquotanearlyspent

      - alert: StrewVerifyFailures
        expr: increase(strew_chunk_verify_failures_total[15m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found corrupt chunks"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewverifyfailures

      - alert: StrewPeersBanned
        # Slow peers are banned for a moment too; that needs no action.
        expr: >-
          sum by (job, instance)
          (increase(strew_peer_bans_total{reason=~"bad-chunks|breach"}[15m])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} disconnected a misbehaving peer"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewpeersbanned

      - alert: StrewOriginSendsTooMuch
        expr: strew_tracker_origin_copies > 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "an origin sent the same data {{ $value | printf \"%.1f\" }} times: nodes do not share"
          remedy: /usr/share/doc/strew/docs/monitoring.md#streworiginsendstoomuch

      - alert: StrewMembersSuspect
        expr: >-
          strew_members{state="suspect"}
          > on (job, instance) group_left ()
          0.1 * sum by (job, instance) (strew_members{state!="gone"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} nodes over UDP"
          remedy: /usr/share/doc/strew/docs/monitoring.md#strewmemberssuspect

      - alert: StrewEventLoopLate
        expr: >-
          increase(strew_event_loop_lag_seconds_sum[5m])
          / increase(strew_event_loop_lag_seconds_count[5m]) > 0.1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has an event loop that is {{ $value | humanizeDuration }} late"
          remedy: /usr/share/doc/strew/docs/monitoring.md#streweventlooplate
