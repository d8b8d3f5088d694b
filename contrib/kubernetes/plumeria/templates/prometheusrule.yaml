{{- if .Values.monitoring.alerts }}
{{- /* Each metric is limited to this cluster. Otherwise the rules of two Helm releases would both fire. */}}
{{- $job := printf "job=%q" (include "plumeria.job" .) }}
{{- $alerts := .Files.Get "files/alerts.yaml" | fromYaml }}
{{- range $alerts.groups }}
  {{- range .rules }}
    {{- $expression := regexReplaceAll `\b(plumeria_\w+)(?:\{([^}]*)\})?` .expr (printf "${1}{%s,${2}}" $job) }}
    {{- $_ := set . "expr" (replace ",}" "}" $expression) }}
  {{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "plumeria.fullname" . | quote }}
  labels:
    {{- include "plumeria.monitoringLabels" . | nindent 4 }}
spec:
  groups:
    {{- required "files/alerts.yaml has no rules; it must be a link to contrib/prometheus/alerts.yaml" $alerts.groups | toYaml | nindent 4 }}
{{- end }}
