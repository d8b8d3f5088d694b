{{- if .Values.web.enabled }}
{{- $web := .Values.web }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "plumeria.fullname" . }}-web
  labels:
    {{- include "plumeria.webLabels" . | nindent 4 }}
spec:
  # A session exists only at the service that opened it, so two pods never run at once.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "plumeria.webSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "plumeria.webLabels" . | nindent 8 }}
    spec:
      {{- include "plumeria.pod" . | nindent 6 }}
      containers:
        - name: web
          {{- include "plumeria.container" . | nindent 10 }}
          command:
            - /usr/bin/lockctl
            - serve
            - "--metrics-listen={{ .Values.listenAddress }}:7181"
            {{- if $web.tokenSecretName }}
            - --token-file=/etc/plumeria/token/token
            {{- end }}
            {{- if $web.service.enabled }}
            - "--listen={{ .Values.listenAddress }}:7180"
            - --require-token
            - --https-cert=/etc/plumeria/https/tls.crt
            - --https-key=/etc/plumeria/https/tls.key
            {{- else }}
            - --listen=127.0.0.1:7180
            {{- end }}
          env:
            - {name: LOCK_ENDPOINTS, value: {{ include "plumeria.endpoints" . | quote }}}
            - {name: LOCK_TLS_CLUSTER, value: {{ include "plumeria.clusterName" . | quote }}}
            - {name: LOCK_TLS_CA, value: /etc/plumeria/tls/ca.crt}
            - {name: LOCK_TLS_CERT, value: /etc/plumeria/tls/tls.crt}
            - {name: LOCK_TLS_KEY, value: /etc/plumeria/tls/tls.key}
            {{- if not $web.service.enabled }}
            # Only this pod and `kubectl port-forward` can reach the page.
            - {name: LOCK_TRUST_LOCAL, value: "true"}
            {{- end }}
          ports:
            - {name: web, containerPort: 7180}
            - {name: metrics, containerPort: 7181}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
          # Operators need the page during an outage, so this probe does not depend on the cluster.
          readinessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          {{- with $web.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: tls, mountPath: /etc/plumeria/tls, readOnly: true}
            {{- if $web.tokenSecretName }}
            - {name: token, mountPath: /etc/plumeria/token, readOnly: true}
            {{- end }}
            {{- if $web.service.enabled }}
            - {name: https, mountPath: /etc/plumeria/https, readOnly: true}
            {{- end }}
      volumes:
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ .Values.tls.certManager.caSecretName | default (include "plumeria.webSecretName" .) | quote }}
                  items:
                    - {key: ca.crt, path: ca.crt}
              - secret:
                  name: {{ include "plumeria.webSecretName" . | quote }}
                  items:
                    - {key: tls.crt, path: tls.crt}
                    - {key: tls.key, path: tls.key}
        {{- with $web.tokenSecretName }}
        - name: token
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
            items:
              - {key: token, path: token}
        {{- end }}
        {{- if $web.service.enabled }}
        - name: https
          secret: {secretName: {{ quote $web.service.httpsSecretName }}, defaultMode: 0440}
        {{- end }}
{{- end }}
