{{- if .Values.access.enabled }}
{{- $rules := .Values.access.rules | default list }}
{{- /* The key of a member already gives control of the cluster. Backups and `kubectl exec` use it. */}}
{{- $member := printf "member.%s" (include "plumeria.clusterName" .) }}
{{- $rules = append $rules (dict "client" $member "may" (list "list" "force-release" "members" "promote" "backup")) }}
{{- if .Values.web.enabled }}
{{- $rules = append $rules (dict "client" .Values.web.clientName "may" (list "list")) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "plumeria.fullname" . }}-access
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
data:
  {{- /* These strings and lists are the same in JSON and in TOML. */}}
  rules.toml: |
    {{- range $rules }}
    [[rule]]
    {{- range $key, $value := omit . "quota" }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}
    {{- range $key, $value := .quota }}
    quota.{{ $key }} = {{ int64 $value }}
    {{- end }}
    {{- end }}
{{- end }}
