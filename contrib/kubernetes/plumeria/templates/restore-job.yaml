{{- $restore := .Values.restore | default dict }}
{{- if and $restore.survivor .Release.IsInstall }}
{{- $name := include "plumeria.fullname" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
  # The hook runs once, and Helm starts the members only if it succeeds.
  annotations:
    helm.sh/hook: pre-install
spec:
  backoffLimit: 0
  # Its pod would keep the volume claim from being deleted.
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}.restore
        {{- include "plumeria.commonLabels" . | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "plumeria.pod" . | nindent 6 }}
      containers:
        - name: restore
          {{- include "plumeria.container" . | nindent 10 }}
          # The chart's other objects do not exist yet, and the command needs neither certificates nor access rules.
          command:
            - /usr/bin/lock-server
            - restore
            - --id={{ int $restore.survivor }}
            - --cluster={{ include "plumeria.memberList" . }}
            - --name={{ include "plumeria.clusterName" . }}
            - --data-dir=/var/lib/plumeria/data
            - --log-mib={{ int .Values.storage.logMib }}
            - --old-data-dir=/var/lib/plumeria/data
            - --add-members
            - --max-lease={{ $restore.maxLease | default "1h" }}
            - --token-floor={{ $restore.tokenFloor | default 0 | int64 }}
            {{- with $restore.file }}
            - {{ printf "/backup/%s" . | quote }}
            {{- end }}
          {{- with (.Values.env).LOCK_SERVER_TOKENS }}
          env:
            - {name: LOCK_SERVER_TOKENS, value: {{ quote . }}}
          {{- end }}
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/plumeria}
            {{- if $restore.file }}
            - {name: backup, mountPath: /backup, readOnly: true}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-{{ int $restore.survivor }}}
        {{- if $restore.file }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote .Values.backup.claimName }}}
        {{- end }}
{{- end }}
