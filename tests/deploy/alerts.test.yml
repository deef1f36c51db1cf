# Series a person wrote, and what the alerts make of them on a slow clock: for "promtool test rules".
# Of each alert there is a case in which it fires, and one in which it must not.
rule_files:
  - ../../deploy/prometheus/alerts.yml
evaluation_interval: 15s

tests:
  - name: a transfer that stalls, one that goes on, and one that waits for its disk
    interval: 15s
    input_series:
      - series: 'strew_transfers_active{job="strew", instance="stuck"}'
        values: 1x80
      - series: 'strew_transfers_paused{job="strew", instance="stuck"}'
        values: 0x80
      - series: 'strew_transfers_local{job="strew", instance="stuck"}'
        values: 0x80
      - series: 'strew_chunk_bytes_received_total{job="strew", instance="stuck", source="near"}'
        values: 5000000x80
      - series: 'strew_transfers_active{job="strew", instance="slow"}'
        values: 1x80
      - series: 'strew_transfers_paused{job="strew", instance="slow"}'
        values: 0x80
      - series: 'strew_transfers_local{job="strew", instance="slow"}'
        values: 0x80
      - series: 'strew_chunk_bytes_received_total{job="strew", instance="slow", source="near"}'
        values: 0+1000x80
      - series: 'strew_transfers_active{job="strew", instance="verifying"}'
        values: 1x80
      - series: 'strew_transfers_paused{job="strew", instance="verifying"}'
        values: 0x80
      - series: 'strew_transfers_local{job="strew", instance="verifying"}'
        values: 1x80
      - series: 'strew_chunk_bytes_received_total{job="strew", instance="verifying", source="near"}'
        values: 0x80
      - series: 'strew_transfers_active{job="strew", instance="full"}'
        values: 1x80
      - series: 'strew_transfers_paused{job="strew", instance="full"}'
        values: 1x80
      - series: 'strew_transfers_local{job="strew", instance="full"}'
        values: 0x80
      - series: 'strew_chunk_bytes_received_total{job="strew", instance="full", source="near"}'
        values: 0x80
    alert_rule_test:
      - eval_time: 2m
        alertname: StrewTransferStalled
        exp_alerts: []
      - eval_time: 12m
        alertname: StrewTransferStalled
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: stuck}
            exp_annotations:
              summary: stuck has a transfer that receives nothing
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewtransferstalled
      - eval_time: 12m
        alertname: StrewTransferPaused
        exp_alerts:
          - exp_labels: {severity: critical, job: strew, instance: full}
            exp_annotations:
              summary: full cannot write to its disk
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewtransferpaused

  - name: a process that is down for a moment, and one that stays down
    interval: 15s
    input_series:
      - series: 'up{job="strew", instance="restarted"}'
        values: 1x10 0x4 1x40
      - series: 'up{job="strew", instance="dead"}'
        values: 1x10 0x60
      - series: 'up{job="other", instance="of-others"}'
        values: 0x80
    alert_rule_test:
      - eval_time: 10m
        alertname: StrewProcessDown
        exp_alerts:
          - exp_labels: {severity: critical, job: strew, instance: dead}
            exp_annotations:
              summary: dead does not answer
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewprocessdown

  - name: Prometheus is started while the tracker is down
    interval: 15s
    input_series:
      - series: 'up{job="other", instance="of-others"}'
        values: 1x80
    alert_rule_test:
      - eval_time: 3m
        alertname: StrewProcessDown
        exp_alerts:
          - exp_labels: {severity: critical, job: strew}
            exp_annotations:
              summary: the tracker does not answer
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewprocessdown

  - name: machines that were restarted, and some that stay away
    interval: 1m
    input_series:
      - series: 'strew_tracker_nodes_away{job="strew", instance="serve"}'
        values: 0x5 3x5 0x5 2x30
    alert_rule_test:
      - eval_time: 24m
        alertname: StrewMachinesAway
        exp_alerts: []
      - eval_time: 30m
        alertname: StrewMachinesAway
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: serve}
            exp_annotations:
              summary: "serve misses machines that follow names: 2; start them, or run 'strew forget HOST'"
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewmachinesaway

  - name: a tracker that restarts, and later stays away until it is forgotten
    interval: 1m
    input_series:
      - series: 'strew_tracker_trackers_away{job="strew", instance="serve"}'
        values: 0x5 1x5 0x5 1x90 0x5
    alert_rule_test:
      - eval_time: 24m
        alertname: StrewTrackerAway
        exp_alerts: []
      - eval_time: 100m
        alertname: StrewTrackerAway
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: serve}
            exp_annotations:
              summary: "serve misses other trackers: 1; start them, or run 'strew forget HOST' or 'strew evict HOST'"
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewtrackeraway
      - eval_time: 110m
        alertname: StrewTrackerAway
        exp_alerts: []

  - name: a release whose command fails on one of two machines
    interval: 15s
    input_series:
      - series: 'strew_commands_failed{job="strew", instance="one"}'
        values: 0x8 1x40
      - series: 'strew_commands_failed{job="strew", instance="two"}'
        values: 0x48
    alert_rule_test:
      - eval_time: 5m
        alertname: StrewCommandFailed
        exp_alerts:
          - exp_labels: {severity: critical, job: strew, instance: one}
            exp_annotations:
              summary: one has a new version whose hook failed
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewcommandfailed

  - name: a disk that is nearly full, and a large one with as much left
    interval: 15s
    input_series:
      - series: 'strew_disk_free_bytes{job="strew", instance="small", folder="into"}'
        values: 1073741824x40
      - series: 'strew_disk_size_bytes{job="strew", instance="small", folder="into"}'
        values: 107374182400x40
      - series: 'strew_disk_free_bytes{job="strew", instance="other", folder="data"}'
        values: 1073741824x40
      - series: 'strew_disk_size_bytes{job="strew", instance="other", folder="data"}'
        values: 10737418240x40
    alert_rule_test:
      - eval_time: 8m
        alertname: StrewDiskLow
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: small, folder: into}
            exp_annotations:
              summary: small has 1GiB of disk left
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewdisklow

  - name: wrong chunks and bans count where they are new
    interval: 15s
    input_series:
      - series: 'strew_chunk_verify_failures_total{job="strew", instance="victim"}'
        values: 0x8 2x100
      - series: 'strew_chunk_verify_failures_total{job="strew", instance="old"}'
        values: 7x108
      - series: 'strew_peer_bans_total{job="strew", instance="victim", reason="bad-chunks"}'
        values: 0x8 1x100
      - series: 'strew_peer_bans_total{job="strew", instance="victim", reason="stalled"}'
        values: 3x108
      - series: 'strew_peer_bans_total{job="strew", instance="unlucky", reason="duplicates"}'
        values: 0x8 1x100
    alert_rule_test:
      - eval_time: 5m
        alertname: StrewVerifyFailures
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: victim}
            exp_annotations:
              summary: victim found corrupt chunks
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewverifyfailures
      - eval_time: 5m
        alertname: StrewPeersBanned
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: victim}
            exp_annotations:
              summary: victim disconnected a misbehaving peer
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewpeersbanned
      - eval_time: 25m
        alertname: StrewVerifyFailures
        exp_alerts: []

  - name: an origin that everybody fetches from, and one whose machines share
    interval: 15s
    input_series:
      - series: 'strew_tracker_origin_copies{job="strew", instance="serve"}'
        values: 0x8 4x40
      - series: 'strew_tracker_origin_copies{job="strew", instance="other"}'
        values: 0x8 1.1x40
    alert_rule_test:
      - eval_time: 5m
        alertname: StrewOriginSendsTooMuch
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: serve}
            exp_annotations:
              summary: "an origin sent the same data 4.0 times: nodes do not share"
              remedy: /usr/share/doc/strew/docs/monitoring.md#streworiginsendstoomuch

  - name: a machine that hears nobody, and one that waits for one of a hundred
    interval: 15s
    input_series:
      - series: 'strew_members{job="strew", instance="cut", state="alive"}'
        values: 60x40
      - series: 'strew_members{job="strew", instance="cut", state="suspect"}'
        values: 39x40
      - series: 'strew_members{job="strew", instance="cut", state="gone"}'
        values: 0x40
      - series: 'strew_members{job="strew", instance="fine", state="alive"}'
        values: 98x40
      - series: 'strew_members{job="strew", instance="fine", state="suspect"}'
        values: 1x40
      - series: 'strew_members{job="strew", instance="fine", state="gone"}'
        values: 0x40
    alert_rule_test:
      - eval_time: 5m
        alertname: StrewMembersSuspect
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: cut, state: suspect}
            exp_annotations:
              summary: cut cannot reach 39 nodes over UDP
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewmemberssuspect

  - name: an event loop that is always late, and one that once was
    interval: 15s
    input_series:
      - series: 'strew_event_loop_lag_seconds_sum{job="strew", instance="busy"}'
        values: 0+6x40
      - series: 'strew_event_loop_lag_seconds_count{job="strew", instance="busy"}'
        values: 0+30x40
      - series: 'strew_event_loop_lag_seconds_sum{job="strew", instance="idle"}'
        values: 0x10 9x30
      - series: 'strew_event_loop_lag_seconds_count{job="strew", instance="idle"}'
        values: 0+30x40
    alert_rule_test:
      - eval_time: 9m
        alertname: StrewEventLoopLate
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: busy}
            exp_annotations:
              summary: busy has an event loop that is 200ms late
              remedy: /usr/share/doc/strew/docs/monitoring.md#streweventlooplate

  - name: a rollout that was cancelled, and one that pauses for 20 minutes after each wave
    interval: 1m
    input_series:
      - series: 'strew_rollout_stopped{job="strew", instance="tracker", name="cancelled"}'
        values: 1x60
      - series: 'strew_rollout_stopped{job="strew", instance="tracker", name="pausing"}'
        values: 1x20 0 1x20 0x20
    alert_rule_test:
      - eval_time: 29m
        alertname: StrewRolloutStopped
        exp_alerts: []
      - eval_time: 40m
        alertname: StrewRolloutStopped
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: tracker, name: cancelled}
            exp_annotations:
              summary: the rollout of cancelled has failed or stays on some waves; see 'strew status'
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewrolloutstopped

  - name: what ends, what has ended, what renews itself, and quotas
    interval: 1m
    input_series:
      - series: 'strew_expiry_seconds{job="strew", instance="one", what="authority", name="hand-made"}'
        values: 648000x20
      - series: 'strew_expiry_seconds{job="strew", instance="one", what="token", name="ci"}'
        values: -60x20
      - series: 'strew_expiry_seconds{job="strew", instance="one", what="signature", name="app:1"}'
        values: 900000x20
      - series: 'strew_expiry_seconds{job="strew", instance="one", what="certificate", name="renews itself"}'
        values: 250000x20
      - series: 'strew_quota_used_ratio{job="strew", instance="one", what="uses", name="image"}'
        values: 0.95x20
      - series: 'strew_quota_used_ratio{job="strew", instance="one", what="artifacts"}'
        values: 0.9x20
      - series: 'strew_quota_used_ratio{job="strew", instance="one", what="nodes"}'
        values: 0.89x20
    alert_rule_test:
      - eval_time: 10m
        alertname: StrewEndsSoon
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: one, what: authority, name: hand-made}
            exp_annotations:
              summary: "one: authority hand-made expires in 7d 12h 0m 0s"
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewendssoon
          - exp_labels: {severity: warning, job: strew, instance: one, what: token, name: ci}
            exp_annotations:
              summary: "one: token ci has expired"
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewendssoon
      - eval_time: 10m
        alertname: StrewQuotaNearlySpent
        exp_alerts:
          - exp_labels: {severity: warning, job: strew, instance: one, what: uses, name: image}
            exp_annotations:
              summary: one has spent 95% of the uses of token image
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewquotanearlyspent
          - exp_labels: {severity: warning, job: strew, instance: one, what: artifacts}
            exp_annotations:
              summary: one has spent 90% of its limit of artifacts
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewquotanearlyspent

  - name: a node that cannot renew its certificate, and one whose tracker was restarted
    interval: 1m
    input_series:
      - series: 'strew_certificate_trouble{job="strew", instance="stuck"}'
        values: 1x40
      - series: 'strew_certificate_trouble{job="strew", instance="waiting"}'
        values: 0x25 1x10 0x5
    alert_rule_test:
      - eval_time: 35m
        alertname: StrewCertificateTrouble
        exp_alerts:
          - exp_labels: {severity: critical, job: strew, instance: stuck}
            exp_annotations:
              summary: stuck cannot get, renew or save its certificate; run 'strew doctor' there
              remedy: /usr/share/doc/strew/docs/monitoring.md#strewcertificatetrouble
