{{- $restore := .Values.restore | default dict }}
{{- if and $restore.survivor .Release.IsInstall }}
{{- $name := include "plumeria.fullname" . }}
# The chart starts no member while one of these claims exists.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-old-claims
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
  # Helm creates this hook after the Job has succeeded, and keeps it in an uninstall.
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-weight: "1"
data:
  survivor: {{ int $restore.survivor | quote }}
  {{- range without (untilStep 1 10 1) (int $restore.survivor) }}
  {{- with (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .)) }}
  {{ .metadata.name }}: {{ quote .metadata.uid }}
  {{- end }}
  {{- end }}
{{- end }}
