# Check that each alert fires when it should, and that none fires on a healthy server.
# Run with `promtool test rules restante.tests.yml`.
rule_files: [restante.rules.yml]
evaluation_interval: 1m
tests:
  - name: no alert fires on a healthy server
    interval: 1m
    input_series:
      - {series: 'up{job="restante",instance="a:8000"}', values: "1x60"}
      - {series: 'http_request_seconds_count{job="restante",route="/r",status="200"}', values: "0+600x60"}
      - {series: 'http_request_seconds_count{job="restante",route="/r",status="503"}', values: "0+6x60"}
      - {series: 'http_request_seconds_bucket{job="restante",route="/r",le="0.5"}', values: "0+599x60"}
      - {series: 'http_request_seconds_bucket{job="restante",route="/r",le="+Inf"}', values: "0+600x60"}
      - {series: 'oldest_expired_lease_age_seconds{job="restante"}', values: "1x60"}
      - {series: 'sample_age_seconds{job="restante"}', values: "14x60"}
      - {series: 'commits_lost{job="restante"}', values: "0x60"}
      # Laptops are asleep.
      - {series: 'inboxes_with_symptom{job="restante",symptom="failing",urgent="false"}', values: "1x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="failing",urgent="true"}', values: "0x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="overdue",urgent="false"}', values: "30x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="overdue",urgent="true"}', values: "0x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="dropped",urgent="false"}', values: "0x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="refused",urgent="true"}', values: "0x60"}
      - {series: 'inbox_depth_per_agent{job="restante",agent="agt_1",agent_name="packer"}', values: "5000x60"}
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
      - {eval_time: 50m, alertname: RestanteCommitsLost}
      - {eval_time: 50m, alertname: RestanteMaintenanceBehind}
      - {eval_time: 50m, alertname: RestanteMetricsStale}
      - {eval_time: 50m, alertname: RestanteSlow}
      - {eval_time: 50m, alertname: RestanteEventsFailing}
      - {eval_time: 50m, alertname: RestanteEventsOverdue}
      - {eval_time: 50m, alertname: RestanteEventsDropped}
      - {eval_time: 50m, alertname: RestantePublishesRefused}
      - {eval_time: 50m, alertname: RestanteInboxNearlyFull}
      - {eval_time: 50m, alertname: RestanteQuarantineGrowing}
      - {eval_time: 50m, alertname: RestanteLeasesExpiring}
      - {eval_time: 50m, alertname: RestanteStaleSettles}
      - {eval_time: 50m, alertname: RestanteRetries}
      - {eval_time: 50m, alertname: RestanteWebhooksFailing}
    promql_expr_test:
      - expr: restante:delivery_ms:p95_5m
        eval_time: 50m
        exp_samples: []
      - expr: restante:request_errors:ratio5m
        eval_time: 50m
        exp_samples: [{labels: 'restante:request_errors:ratio5m', value: 0.009900990099009901}]

  - name: no alert fires on an idle server
    interval: 1m
    input_series:
      - {series: 'up{job="restante",instance="a:8000"}', values: "1x60"}
      - {series: 'sample_age_seconds{job="restante"}', values: "14x60"}
      - {series: 'claims_total{job="restante",kind="first"}', values: "0x60"}
      - {series: 'lease_expirations_total{job="restante"}', values: "0x60"}
      - {series: 'http_request_seconds_count{job="restante",route="/r",status="200"}', values: "7x60"}
    alert_rule_test: *none

  - name: every alert fires on an unhealthy server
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
      - {series: 'commits_lost{job="restante",instance="b:8000"}', values: "1x60"}
      - {series: 'sample_age_seconds{job="restante",instance="a:8000"}', values: "660x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="failing",urgent="true",instance="a:8000"}', values: "2x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="failing",urgent="true",instance="b:8000"}', values: "2x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="overdue",urgent="true",instance="a:8000"}', values: "3x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="dropped",urgent="false",instance="a:8000"}', values: "4x60"}
      - {series: 'inboxes_with_symptom{job="restante",symptom="refused",urgent="true",instance="a:8000"}', values: "1x60"}
      - {series: 'inbox_depth_per_agent{job="restante",agent="agt_1",agent_name="packer",instance="a:8000"}', values: "90000x60"}
      - {series: 'inbox_depth_per_agent{job="restante",agent="agt_1",agent_name="packer",instance="b:8000"}', values: "90000x60"}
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
            exp_annotations:
              summary: "Restante is down."
              description: "Prometheus cannot scrape a:8000. Check the service and the scrape configuration."
              runbook: docs/how-to/respond-to-alerts.md#restantedown
      - eval_time: 50m
        alertname: RestanteErrors
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "Many requests are failing."
              description: "25% of requests failed with a 5xx status in the last 5 minutes. Check the database and the server log."
              runbook: docs/how-to/respond-to-alerts.md#restanteerrors
      - eval_time: 50m
        alertname: RestanteCommitsLost
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "The database has lost commits."
              description: "Restante answers 503 until `restante db restored` has run. Check that the right server is the primary, then run the command."
              runbook: docs/how-to/respond-to-alerts.md#restantecommitslost
      - eval_time: 50m
        alertname: RestanteMaintenanceBehind
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "Background maintenance is behind."
              description: "Maintenance is 1m 30s behind, so retries and scheduled events are late. Check that it is running."
              runbook: docs/how-to/respond-to-alerts.md#restantemaintenancebehind
      - eval_time: 50m
        alertname: RestanteMetricsStale
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Inbox metrics are out of date."
              description: "Restante has not sampled its inbox metrics for at least 10 minutes. Check that maintenance is running."
              runbook: docs/how-to/respond-to-alerts.md#restantemetricsstale
      - eval_time: 50m
        alertname: RestanteSlow
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Requests are slow."
              description: "The slowest route has a p99 latency of 2.46s. Check the load on the server and the database."
              runbook: docs/how-to/respond-to-alerts.md#restanteslow
      - eval_time: 50m
        alertname: RestanteEventsFailing
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Agents are failing their events."
              description: "Inboxes in which events have kept failing for 5 minutes: 2. The console's overview names them and their errors."
              runbook: docs/how-to/respond-to-alerts.md#restanteeventsfailing
      - eval_time: 50m
        alertname: RestanteEventsOverdue
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Events are overdue."
              description: "Inboxes whose overdue events need a person: 3. The console's overview names them and their causes."
              runbook: docs/how-to/respond-to-alerts.md#restanteeventsoverdue
      - eval_time: 50m
        alertname: RestanteEventsDropped
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Events have expired."
              description: "Inboxes in which events expired in the last day: 4. The console's overview names them."
              runbook: docs/how-to/respond-to-alerts.md#restanteeventsdropped
      - eval_time: 50m
        alertname: RestantePublishesRefused
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "The server refuses a sender's events."
              description: "Senders whose publishes keep being refused: 1. The console's overview names them and their errors."
              runbook: docs/how-to/respond-to-alerts.md#restantepublishesrefused
      - eval_time: 50m
        alertname: RestanteInboxNearlyFull
        exp_alerts:
          - exp_labels: {severity: ticket, agent: agt_1, agent_name: packer}
            exp_annotations:
              summary: "An inbox is nearly full."
              description: "packer (agt_1) has 90000 pending events. The inbox rejects new events in each project that reaches the limit (RESTANTE_MAX_PENDING)."
              runbook: docs/how-to/respond-to-alerts.md#restanteinboxnearlyfull
      - eval_time: 50m
        alertname: RestanteQuarantineGrowing
        exp_alerts:
          - exp_labels: {severity: ticket, reason: attempts_exhausted}
            exp_annotations:
              summary: "Events are being quarantined."
              description: "30 events were quarantined in the last 15 minutes (reason: attempts_exhausted). Review them in the console."
              runbook: docs/how-to/respond-to-alerts.md#restantequarantinegrowing
      - eval_time: 50m
        alertname: RestanteLeasesExpiring
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Many leases are expiring."
              description: "25% of leases expired before the event was settled. Check whether agents are crashing or need longer leases."
              runbook: docs/how-to/respond-to-alerts.md#restanteleasesexpiring
      - eval_time: 50m
        alertname: RestanteStaleSettles
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Agents are settling events too late."
              description: "25% of claims were settled after the lease was lost, so work may be done twice. Use longer leases or renew them."
              runbook: docs/how-to/respond-to-alerts.md#restantestalesettles
      - eval_time: 50m
        alertname: RestanteRetries
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Database transactions are often retried."
              description: "Restante retries 10 transactions per second. Check the database for deadlocks and lock waits."
              runbook: docs/how-to/respond-to-alerts.md#restanteretries
      - eval_time: 50m
        alertname: RestanteWebhooksFailing
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Webhook deliveries are failing."
              description: "75% of webhook deliveries failed or were blocked in the last 15 minutes. Check the webhooks in the console."
              runbook: docs/how-to/respond-to-alerts.md#restantewebhooksfailing

  - name: alerts fire when there is no scrape target
    interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 10m
        alertname: RestanteDown
        exp_alerts:
          - exp_labels: {severity: page, job: restante}
            exp_annotations:
              summary: "Restante is down."
              description: "Prometheus has no Restante target. Check the service and the scrape configuration."
              runbook: docs/how-to/respond-to-alerts.md#restantedown
      - eval_time: 10m
        alertname: RestanteMetricsStale
        exp_alerts:
          - exp_labels: {severity: ticket, job: restante}
            exp_annotations:
              summary: "Inbox metrics are out of date."
              description: "Restante has not sampled its inbox metrics for at least 10 minutes. Check that maintenance is running."
              runbook: docs/how-to/respond-to-alerts.md#restantemetricsstale
