{{- include "plumeria.checkValues" . -}}
{{- include "plumeria.checkInstalled" . -}}
{{- $name := include "plumeria.fullname" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ int .Values.members }}
  # The number in a pod's name is the member's id.
  ordinals: {start: 1}
  # A member is ready only when a majority runs, so all must start at once.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "plumeria.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "plumeria.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # A primary hands over when it is stopped.
      terminationGracePeriodSeconds: 30
      {{- include "plumeria.pod" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.spreadBy }}
      # Two members on one node would fail together. For a test on fewer nodes than members, remove this.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ quote . }}
              labelSelector:
                matchLabels:
                  {{- include "plumeria.selector" $ | nindent 18 }}
      {{- end }}
      containers:
        - name: lock-server
          {{- include "plumeria.container" . | nindent 10 }}
          # Replaces the arguments of the image, which name a configuration file.
          command: [/usr/bin/lock-server]
          env:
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
          ports:
            - {name: locks, containerPort: 7101}
            - {name: metrics, containerPort: 7111}
          # A member that copies a large state or opens a large store has ten minutes to start.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          # A rolling update stops the next member when this one has caught up.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/plumeria}
            - {name: tls, mountPath: /etc/plumeria/tls, readOnly: true}
            {{- if .Values.access.enabled }}
            - {name: access, mountPath: /etc/plumeria/access, readOnly: true}
            {{- end }}
      volumes:
        - name: tls
          {{- if .Values.tls.certManager.enabled }}
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ .Values.tls.certManager.caSecretName | default (printf "%s-member-1" $name) | quote }}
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
        {{- if .Values.access.enabled }}
        - name: access
          configMap: {name: {{ $name }}-access}
        {{- end }}
  {{- /* Kubernetes refuses each change below, so the claims have no label with a version. */}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
