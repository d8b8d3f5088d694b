{{- $certManager := .Values.tls.certManager }}
{{- if $certManager.enabled }}
{{- $cluster := include "plumeria.clusterName" . }}
{{- $certificates := list }}
{{- range untilStep 1 (add1 .Values.members | int) 1 }}
  {{- $names := list (printf "member-%d.%s" . $cluster) (printf "member.%s" $cluster) }}
  {{- $certificates = append $certificates (dict "suffix" (printf "member-%d" .) "names" $names "isMember" true) }}
{{- end }}
{{- $clients := $certManager.clients | default list }}
{{- if and .Values.web.enabled (not .Values.web.clientSecretName) }}
  {{- $clients = append $clients .Values.web.clientName | uniq }}
{{- end }}
{{- range $clients }}
  {{- $certificates = append $certificates (dict "suffix" (printf "client-%s" .) "names" (list .)) }}
{{- end }}
{{- range $certificates }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "plumeria.fullname" $ }}-{{ .suffix }}
  labels:
    {{- include "plumeria.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "plumeria.fullname" $ }}-{{ .suffix }}
  commonName: {{ first .names | quote }}
  dnsNames: {{ toJson .names }}
  usages: [digital signature, client auth{{ if .isMember }}, server auth{{ end }}]
  duration: {{ $certManager.duration }}
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  issuerRef:
    {{- toYaml $certManager.issuerRef | nindent 4 }}
{{- end }}
{{- end }}
