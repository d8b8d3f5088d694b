{{- if .Values.monitoring.dashboard }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "plumeria.fullname" . }}-dashboard
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  plumeria.json: |
    {{- .Files.Get "files/dashboard.json" | trim | nindent 4 }}
{{- end }}
