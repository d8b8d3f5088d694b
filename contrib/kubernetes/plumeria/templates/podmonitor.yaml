{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "plumeria.fullname" . | quote }}
  labels:
    {{- include "plumeria.monitoringLabels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "plumeria.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: {{ .Values.monitoring.interval }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ include "plumeria.job" . | quote }}}
        # A pod keeps its name after a restart, but not its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
