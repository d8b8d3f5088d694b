{{/* The configuration of lock-server. */}}
{{- define "plumeria.memberEnv" -}}
- name: LOCK_SERVER_ID
  valueFrom:
    fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
- name: LOCK_SERVER_CLUSTER
  value: {{ include "plumeria.memberList" . }}
- {name: LOCK_SERVER_NAME, value: {{ include "plumeria.clusterName" . | quote }}}
- {name: LOCK_SERVER_NO_BOOTSTRAP, value: "{{ .Values.noBootstrap | default false }}"}
# [::] accepts IPv4 and IPv6. If the kernel of the nodes has no IPv6, write 0.0.0.0.
- {name: LOCK_SERVER_LISTEN, value: "{{ .Values.listenAddress }}:7101"}
- {name: LOCK_SERVER_METRICS_LISTEN, value: "{{ .Values.listenAddress }}:7111"}
{{- if (.Values.oneAddress).enabled }}
- {name: LOCK_SERVER_FORWARD_LISTEN, value: "{{ .Values.listenAddress }}:7121"}
{{- /* An image without this setting ignores the variable, but it would reject a flag. */}}
- {name: LOCK_SERVER_FORWARD_SPARES, value: "true"}
{{- end }}
- {name: LOCK_SERVER_DATA_DIR, value: /var/lib/plumeria/data}
- {name: LOCK_SERVER_LOG_MIB, value: "{{ int .Values.storage.logMib }}"}
- {name: LOCK_SERVER_TLS_CA, value: /etc/plumeria/tls/ca.crt}
- {name: LOCK_SERVER_TLS_CERT, value: /etc/plumeria/tls/member-$(LOCK_SERVER_ID).crt}
- {name: LOCK_SERVER_TLS_KEY, value: /etc/plumeria/tls/member-$(LOCK_SERVER_ID).key}
{{- if .Values.access.enabled }}
- {name: LOCK_SERVER_ACCESS_RULES, value: /etc/plumeria/access/rules.toml}
{{- end }}
{{- range $variable, $value := .Values.env }}
{{- /* Unlike `quote`, `toJson` writes a large number without an exponent. */}}
- {name: {{ $variable }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}}
{{- end }}
{{- end }}

{{/* The arguments that both kinds of restore have. Takes the values in `restore`. */}}
{{- define "plumeria.restoreArguments" -}}
- --max-lease={{ .maxLease | default "1h" }}
- --token-floor={{ .tokenFloor | default 0 | int64 }}
{{- if .smallTokens }}
- --small-tokens
{{- end }}
{{- if .clockTokens }}
- --clock-tokens
{{- end }}
{{- with .file }}
- {{ printf "/backup/%s" . | quote }}
{{- end }}
{{- end }}

{{/* Lets lockctl use a member's certificate. Takes a list of the root context and the member's number. */}}
{{- define "plumeria.lockctlEnv" -}}
- {name: LOCK_ENDPOINTS, value: {{ include "plumeria.endpoints" (first .) | quote }}}
- {name: LOCK_TLS_CLUSTER, value: {{ include "plumeria.clusterName" (first .) | quote }}}
- {name: LOCK_TLS_CA, value: /etc/plumeria/tls/ca.crt}
- {name: LOCK_TLS_CERT, value: /etc/plumeria/tls/member-{{ last . }}.crt}
- {name: LOCK_TLS_KEY, value: /etc/plumeria/tls/member-{{ last . }}.key}
{{- end }}

{{- define "plumeria.memberMounts" -}}
- {name: data, mountPath: /var/lib/plumeria}
- {name: tls, mountPath: /etc/plumeria/tls, readOnly: true}
{{- if .Values.access.enabled }}
- {name: access, mountPath: /etc/plumeria/access, readOnly: true}
{{- end }}
{{- end }}

{{/* The certificates of the members. */}}
{{- define "plumeria.tlsVolume" -}}
{{- $name := include "plumeria.fullname" . -}}
- name: tls
  {{- if .Values.tls.certManager.enabled }}
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ .Values.tls.certManager.caSecretName | quote }}
          items:
            - {key: ca.crt, path: ca.crt}
      {{- range untilStep 1 (add1 .Values.members | int) 1 }}
      - secret:
          name: {{ $name }}-member-{{ . }}
          items:
            - {key: tls.crt, path: member-{{ . }}.crt}
            - {key: tls.key, path: member-{{ . }}.key}
      {{- end }}
  {{- else }}
  secret: {secretName: {{ include "plumeria.tlsSecretName" . | quote }}, defaultMode: 0440}
  {{- end }}
{{- end }}
