# Recording rules and alerts for Restante. Each alert has a section in docs/how-to/respond-to-alerts.md.
# What a sample says of the database is the same from every node, so it is taken once (max); what processes
# count is summed. job="restante" is the name of the scrape in prometheus.yml.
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
          summary: "{{ with $labels.instance }}{{ . }} does not answer scrapes{{ else }}Nothing is scraped{{ end }}."
          runbook: docs/how-to/respond-to-alerts.md#restantedown
      - alert: RestanteErrors
        expr: restante:request_errors:ratio5m > 0.02
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests fail with 5xx."
          runbook: docs/how-to/respond-to-alerts.md#restanteerrors
      - alert: RestanteMaintenanceBehind
        expr: max(oldest_expired_lease_age_seconds{job="restante"}) > 30
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "A timer has been due for {{ $value | humanizeDuration }}, and nothing has run it."
          runbook: docs/how-to/respond-to-alerts.md#restantemaintenancebehind
      - alert: RestanteFiguresStale
        expr: min(sample_age_seconds{job="restante"}) > 600 or absent(sample_age_seconds{job="restante"})
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The figures of inboxes are old: no sample has been taken for ten minutes."
          runbook: docs/how-to/respond-to-alerts.md#restantefiguresstale
      - alert: RestanteSlow
        expr: max(restante:request_seconds:p99_5m) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "One request in a hundred of a route takes {{ $value | humanizeDuration }}."
          runbook: docs/how-to/respond-to-alerts.md#restanteslow
      - alert: RestanteMailWaits
        expr: max(oldest_pending_age_seconds{job="restante"}) > 3600
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "An event has waited for {{ $value | humanizeDuration }}."
          runbook: docs/how-to/respond-to-alerts.md#restantemailwaits
      - alert: RestanteInboxNearlyFull
        expr: max by (agent) (inbox_depth_per_agent{job="restante",agent!="rest"}) > 80000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.agent }} has {{ $value }} pending events; at RESTANTE_MAX_PENDING it takes no more."
          runbook: docs/how-to/respond-to-alerts.md#restanteinboxnearlyfull
      - alert: RestanteQuarantineGrows
        expr: sum by (reason) (increase(quarantined_total{job="restante"}[15m])) > 10
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} events went into quarantine in 15 minutes ({{ $labels.reason }})."
          runbook: docs/how-to/respond-to-alerts.md#restantequarantinegrows
      - alert: RestanteLeasesExpire
        expr: restante:lease_expirations:ratio10m > 0.05
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of claims end by their time and not by a settle."
          runbook: docs/how-to/respond-to-alerts.md#restanteleasesexpire
      - alert: RestanteStaleSettles
        expr: restante:stale_settles:ratio10m > 0.02
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of claims are settled too late."
          runbook: docs/how-to/respond-to-alerts.md#restantestalesettles
      - alert: RestanteRetries
        expr: sum(rate(deadlock_retries_total{job="restante"}[10m])) > 5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} transactions a second are begun again."
          runbook: docs/how-to/respond-to-alerts.md#restanteretries
      - alert: RestanteCallbacksFail
        expr: restante:callback_failures:ratio15m > 0.5
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of deliveries to callbacks do not arrive."
          runbook: docs/how-to/respond-to-alerts.md#restantecallbacksfail
