# `promtool test rules restante.tests.yml`: each alert fires on what it is for, and not on a healthy server.
rule_files: [restante.rules.yml]
evaluation_interval: 1m
tests:
  - name: a healthy server alerts nobody
    interval: 1m
    input_series:
      - {series: 'up{job="restante",instance="a:8000"}', values: "1x60"}
      - {series: 'http_request_seconds_count{job="restante",route="/r",status="200"}', values: "0+600x60"}
      - {series: 'http_request_seconds_count{job="restante",route="/r",status="503"}', values: "0+6x60"}
      - {series: 'http_request_seconds_bucket{job="restante",route="/r",le="0.5"}', values: "0+599x60"}
      - {series: 'http_request_seconds_bucket{job="restante",route="/r",le="+Inf"}', values: "0+600x60"}
      - {series: 'oldest_expired_lease_age_seconds{job="restante"}', values: "1x60"}
      - {series: 'sample_age_seconds{job="restante"}', values: "14x60"}
      - {series: 'oldest_pending_age_seconds{job="restante"}', values: "60x60"}
      - {series: 'inbox_depth_per_agent{job="restante",agent="agt_1"}', values: "5000x60"}
      - {series: 'inbox_depth_per_agent{job="restante",agent="rest"}', values: "900000x60"}
      - {series: 'quarantined_total{job="restante",reason="rejected"}', values: "0+0x30 1x30"}
      - {series: 'claims_total{job="restante",kind="first"}', values: "0+1000x60"}
      - {series: 'lease_expirations_total{job="restante"}', values: "0+10x60"}
      - {series: 'stale_settles_total{job="restante",verb="ack",reason="reclaimed"}', values: "0+5x60"}
      - {series: 'stale_settles_total{job="restante",verb="ack",reason="completed"}', values: "0+500x60"}
      - {series: 'deadlock_retries_total{job="restante",statement="COMMIT"}', values: "0+60x60"}
      - {series: 'callback_attempts_total{job="restante",outcome="delivered"}', values: "0+100x60"}
      - {series: 'callback_attempts_total{job="restante",outcome="failed"}', values: "0+20x60"}
    alert_rule_test: &none
      - {eval_time: 50m, alertname: RestanteDown}
      - {eval_time: 50m, alertname: RestanteErrors}
      - {eval_time: 50m, alertname: RestanteMaintenanceBehind}
      - {eval_time: 50m, alertname: RestanteFiguresStale}
      - {eval_time: 50m, alertname: RestanteSlow}
      - {eval_time: 50m, alertname: RestanteMailWaits}
      - {eval_time: 50m, alertname: RestanteInboxNearlyFull}
      - {eval_time: 50m, alertname: RestanteQuarantineGrows}
      - {eval_time: 50m, alertname: RestanteLeasesExpire}
      - {eval_time: 50m, alertname: RestanteStaleSettles}
      - {eval_time: 50m, alertname: RestanteRetries}
      - {eval_time: 50m, alertname: RestanteCallbacksFail}
    promql_expr_test:
      - expr: restante:delivery_ms:p95_5m
        eval_time: 50m
        exp_samples: []
      - expr: restante:request_errors:ratio5m
        eval_time: 50m
        exp_samples: [{labels: 'restante:request_errors:ratio5m', value: 0.009900990099009901}]

  - name: a server that nobody uses alerts nobody either
    interval: 1m
    input_series:
      - {series: 'up{job="restante",instance="a:8000"}', values: "1x60"}
      - {series: 'sample_age_seconds{job="restante"}', values: "14x60"}
      - {series: 'claims_total{job="restante",kind="first"}', values: "0x60"}
      - {series: 'lease_expirations_total{job="restante"}', values: "0x60"}
      - {series: 'http_request_seconds_count{job="restante",route="/r",status="200"}', values: "7x60"}
    alert_rule_test: *none

  - name: everything is wrong
    interval: 1m
    input_series:
      - {series: 'up{job="restante",instance="a:8000"}', values: "0x60"}
      - {series: 'up{job="restante",instance="b:8000"}', values: "1x60"}
      - {series: 'http_request_seconds_count{job="restante",route="/r",status="200"}', values: "0+600x60"}
      - {series: 'http_request_seconds_count{job="restante",route="/r",status="503"}', values: "0+200x60"}
      - {series: 'http_request_seconds_bucket{job="restante",route="/r",le="1"}', values: "0+500x60"}
      - {series: 'http_request_seconds_bucket{job="restante",route="/r",le="2.5"}', values: "0+800x60"}
      - {series: 'http_request_seconds_bucket{job="restante",route="/r",le="+Inf"}', values: "0+800x60"}
      - {series: 'oldest_expired_lease_age_seconds{job="restante"}', values: "90x60"}
      - {series: 'sample_age_seconds{job="restante",instance="a:8000"}', values: "660x60"}
      - {series: 'oldest_pending_age_seconds{job="restante",instance="a:8000"}', values: "7200x60"}
      - {series: 'inbox_depth_per_agent{job="restante",agent="agt_1",instance="a:8000"}', values: "90000x60"}
      - {series: 'inbox_depth_per_agent{job="restante",agent="agt_1",instance="b:8000"}', values: "90000x60"}
      - {series: 'quarantined_total{job="restante",reason="attempts_exhausted"}', values: "0+2x60"}
      - {series: 'claims_total{job="restante",kind="first"}', values: "0+1000x60"}
      - {series: 'lease_expirations_total{job="restante"}', values: "0+250x60"}
      - {series: 'stale_settles_total{job="restante",verb="ack",reason="reclaimed"}', values: "0+250x60"}
      - {series: 'deadlock_retries_total{job="restante",statement="COMMIT"}', values: "0+600x60"}
      - {series: 'callback_attempts_total{job="restante",outcome="delivered"}', values: "0+10x60"}
      - {series: 'callback_attempts_total{job="restante",outcome="failed"}', values: "0+30x60"}
    alert_rule_test:
      - eval_time: 50m
        alertname: RestanteDown
        exp_alerts:
          - exp_labels: {severity: page, job: restante, instance: "a:8000"}
            exp_annotations: {summary: "a:8000 does not answer scrapes.", runbook: docs/how-to/respond-to-alerts.md#restantedown}
      - eval_time: 50m
        alertname: RestanteErrors
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations: {summary: "25% of requests fail with 5xx.", runbook: docs/how-to/respond-to-alerts.md#restanteerrors}
      - eval_time: 50m
        alertname: RestanteMaintenanceBehind
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations: {summary: "A timer has been due for 1m 30s, and nothing has run it.", runbook: docs/how-to/respond-to-alerts.md#restantemaintenancebehind}
      - eval_time: 50m
        alertname: RestanteFiguresStale
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: "The figures of inboxes are old: no sample has been taken for ten minutes.", runbook: docs/how-to/respond-to-alerts.md#restantefiguresstale}
      - eval_time: 50m
        alertname: RestanteSlow
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: "One request in a hundred of a route takes 2.46s.", runbook: docs/how-to/respond-to-alerts.md#restanteslow}
      - eval_time: 50m
        alertname: RestanteMailWaits
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: "An event has waited for 2h 0m 0s.", runbook: docs/how-to/respond-to-alerts.md#restantemailwaits}
      - eval_time: 50m
        alertname: RestanteInboxNearlyFull
        exp_alerts:
          - exp_labels: {severity: ticket, agent: agt_1}
            exp_annotations: {summary: "agt_1 has 90000 pending events; at RESTANTE_MAX_PENDING it takes no more.", runbook: docs/how-to/respond-to-alerts.md#restanteinboxnearlyfull}
      - eval_time: 50m
        alertname: RestanteQuarantineGrows
        exp_alerts:
          - exp_labels: {severity: ticket, reason: attempts_exhausted}
            exp_annotations: {summary: "30 events went into quarantine in 15 minutes (attempts_exhausted).", runbook: docs/how-to/respond-to-alerts.md#restantequarantinegrows}
      - eval_time: 50m
        alertname: RestanteLeasesExpire
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: "25% of claims end by their time and not by a settle.", runbook: docs/how-to/respond-to-alerts.md#restanteleasesexpire}
      - eval_time: 50m
        alertname: RestanteStaleSettles
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: "25% of claims are settled too late.", runbook: docs/how-to/respond-to-alerts.md#restantestalesettles}
      - eval_time: 50m
        alertname: RestanteRetries
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: "10 transactions a second are begun again.", runbook: docs/how-to/respond-to-alerts.md#restanteretries}
      - eval_time: 50m
        alertname: RestanteCallbacksFail
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: "75% of deliveries to callbacks do not arrive.", runbook: docs/how-to/respond-to-alerts.md#restantecallbacksfail}

  - name: a server that is not scraped at all
    interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 10m
        alertname: RestanteDown
        exp_alerts:
          - exp_labels: {severity: page, job: restante}
            exp_annotations: {summary: "Nothing is scraped.", runbook: docs/how-to/respond-to-alerts.md#restantedown}
      - eval_time: 10m
        alertname: RestanteFiguresStale
        exp_alerts:
          - exp_labels: {severity: ticket, job: restante}
            exp_annotations: {summary: "The figures of inboxes are old: no sample has been taken for ten minutes.", runbook: docs/how-to/respond-to-alerts.md#restantefiguresstale}
