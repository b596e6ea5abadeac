# Recording rules and alerts for Restante. Each alert has a section in docs/how-to/respond-to-alerts.md.
# Every host reports the same database metrics, so the rules take their maximum. Per-process
# counters are summed. job="restante" is the scrape job in prometheus.yml.
groups:
  - name: restante-records
    rules:
      - record: restante:requests:rate5m
        expr: sum by (status) (rate(http_request_seconds_count{job="restante"}[5m]))
      - record: restante:request_errors:ratio5m
        expr: |
          (sum(rate(http_request_seconds_count{job="restante",status=~"5.."}[5m])) or vector(0))
          / sum(rate(http_request_seconds_count{job="restante"}[5m]))
      - record: restante:request_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (le, route)
            (rate(http_request_seconds_bucket{job="restante"}[5m])))
      - record: restante:delivery_ms:p95_5m
        expr: histogram_quantile(0.95, sum by (le) (rate(delivery_latency_ms_bucket{job="restante"}[5m])))
      - record: restante:completions:rate5m
        expr: sum(rate(completion_seconds_count{job="restante"}[5m]))
      - record: restante:lease_expirations:ratio10m
        expr: |
          sum(rate(lease_expirations_total{job="restante"}[10m]))
          / sum(rate(claims_total{job="restante"}[10m]))
      - record: restante:stale_settles:ratio10m
        expr: |
          sum(rate(stale_settles_total{job="restante",reason=~"lease_expired|reclaimed"}[10m]))
          / sum(rate(claims_total{job="restante"}[10m]))
      - record: restante:callback_failures:ratio15m
        expr: |
          sum(rate(callback_attempts_total{job="restante",outcome=~"failed|blocked"}[15m]))
          / sum(rate(callback_attempts_total{job="restante"}[15m]))

  - name: restante-alerts
    rules:
      - alert: RestanteDown
        expr: up{job="restante"} == 0 or absent(up{job="restante"})
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Restante is down."
          description: "{{ with $labels.instance }}Prometheus cannot scrape {{ . }}{{ else }}Prometheus has no Restante target{{ end }}. Check the service and the scrape configuration."
          runbook: docs/how-to/respond-to-alerts.md#restantedown
      - alert: RestanteErrors
        expr: restante:request_errors:ratio5m > 0.02
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Many requests are failing."
          description: "{{ $value | humanizePercentage }} of requests failed with a 5xx status in the last 5 minutes. Check the database and the server log."
          runbook: docs/how-to/respond-to-alerts.md#restanteerrors
      - alert: RestanteCommitsLost
        expr: max(commits_lost{job="restante"}) > 0
        labels: {severity: page}
        annotations:
          summary: "The database has lost commits."
          description: "Restante answers 503 until `restante db restored` has run. Check that the right server is the primary, then run the command."
          runbook: docs/how-to/respond-to-alerts.md#restantecommitslost
      - alert: RestanteMaintenanceBehind
        expr: max(oldest_expired_lease_age_seconds{job="restante"}) > 30
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Background maintenance is behind."
          description: "Maintenance is {{ $value | humanizeDuration }} behind, so retries and scheduled events are late. Check that it is running."
          runbook: docs/how-to/respond-to-alerts.md#restantemaintenancebehind
      - alert: RestanteMetricsStale
        expr: min(sample_age_seconds{job="restante"}) > 600 or absent(sample_age_seconds{job="restante"})
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Inbox metrics are out of date."
          description: "Restante has not sampled its inbox metrics for at least 10 minutes. Check that maintenance is running."
          runbook: docs/how-to/respond-to-alerts.md#restantemetricsstale
      - alert: RestanteSlow
        expr: max(restante:request_seconds:p99_5m) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Requests are slow."
          description: "The slowest route has a p99 latency of {{ $value | humanizeDuration }}. Check the load on the server and the database."
          runbook: docs/how-to/respond-to-alerts.md#restanteslow
      - alert: RestanteEventsFailing
        expr: max(inboxes_with_symptom{job="restante",symptom="failing",urgent="true"}) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "Agents are failing their events."
          description: "Inboxes in which events have kept failing for 5 minutes: {{ $value }}. The console's overview names them and their errors."
          runbook: docs/how-to/respond-to-alerts.md#restanteeventsfailing
      - alert: RestanteEventsOverdue
        expr: max(inboxes_with_symptom{job="restante",symptom="overdue",urgent="true"}) > 0
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: "Events are overdue."
          description: "Inboxes whose overdue events need a person: {{ $value }}. The console's overview names them and their causes."
          runbook: docs/how-to/respond-to-alerts.md#restanteeventsoverdue
      - alert: RestanteEventsDropped
        expr: max(inboxes_with_symptom{job="restante",symptom="dropped"}) > 0
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: "Events have expired."
          description: "Inboxes in which events expired in the last day: {{ $value }}. The console's overview names them."
          runbook: docs/how-to/respond-to-alerts.md#restanteeventsdropped
      - alert: RestantePublishesRefused
        expr: max(inboxes_with_symptom{job="restante",symptom="refused"}) > 0
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: "The server refuses a sender's events."
          description: "Senders whose publishes keep being refused: {{ $value }}. The console's overview names them and their errors."
          runbook: docs/how-to/respond-to-alerts.md#restantepublishesrefused
      - alert: RestanteInboxNearlyFull
        expr: max by (agent, agent_name) (inbox_depth_per_agent{job="restante",agent!="rest"}) > 80000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "An inbox is nearly full."
          description: "{{ $labels.agent_name }} ({{ $labels.agent }}) has {{ $value }} pending events. The inbox rejects new events in each project that reaches the limit (RESTANTE_MAX_PENDING)."
          runbook: docs/how-to/respond-to-alerts.md#restanteinboxnearlyfull
      - alert: RestanteQuarantineGrowing
        expr: sum by (reason) (increase(quarantined_total{job="restante"}[15m])) > 10
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: "Events are being quarantined."
          description: "{{ $value | humanize }} events were quarantined in the last 15 minutes (reason: {{ $labels.reason }}). Review them in the console."
          runbook: docs/how-to/respond-to-alerts.md#restantequarantinegrowing
      - alert: RestanteLeasesExpiring
        # A laptop that falls asleep lets a few leases expire, and resumes them later.
        expr: |
          restante:lease_expirations:ratio10m > 0.05
          and sum(increase(lease_expirations_total{job="restante"}[10m])) > 20
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Many leases are expiring."
          description: "{{ $value | humanizePercentage }} of leases expired before the event was settled. Check whether agents are crashing or need longer leases."
          runbook: docs/how-to/respond-to-alerts.md#restanteleasesexpiring
      - alert: RestanteStaleSettles
        expr: restante:stale_settles:ratio10m > 0.02
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Agents are settling events too late."
          description: "{{ $value | humanizePercentage }} of claims were settled after the lease was lost, so work may be done twice. Use longer leases or renew them."
          runbook: docs/how-to/respond-to-alerts.md#restantestalesettles
      - alert: RestanteRetries
        expr: sum(rate(deadlock_retries_total{job="restante"}[10m])) > 5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Database transactions are often retried."
          description: "Restante retries {{ $value | humanize }} transactions per second. Check the database for deadlocks and lock waits."
          runbook: docs/how-to/respond-to-alerts.md#restanteretries
      - alert: RestanteWebhooksFailing
        expr: restante:callback_failures:ratio15m > 0.5
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Webhook deliveries are failing."
          description: "{{ $value | humanizePercentage }} of webhook deliveries failed or were blocked in the last 15 minutes. Check the webhooks in the console."
          runbook: docs/how-to/respond-to-alerts.md#restantewebhooksfailing
