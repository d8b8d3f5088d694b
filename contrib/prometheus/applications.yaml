# An alert for applications whose Plumeria client reports metrics. Name this file under `rule_files`.
groups:
  - name: plumeria-applications
    rules:
      # The first loss creates its series, which then has no increase. Exporters differ in the unit of the name.
      - alert: PlumeriaLockLost
        expr: >
          sum by (job, plumeria_prefix) (
            increase({__name__=~"plumeria_client_hold_duration(_seconds|_milliseconds)?_count",plumeria_outcome="lost"}[10m]) > 0
            or ({__name__=~"plumeria_client_hold_duration(_seconds|_milliseconds)?_count",plumeria_outcome="lost"} > 0
              unless {__name__=~"plumeria_client_hold_duration(_seconds|_milliseconds)?_count",plumeria_outcome="lost"} offset 10m))
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/guides/observing.md#dashboard-and-alert
          summary: "{{ $labels.job }} has lost a lock ({{ $labels.plumeria_prefix }})."
          description: >
            The work under the lock may be incomplete, so check it. The error that the application received gives the
            cause.
