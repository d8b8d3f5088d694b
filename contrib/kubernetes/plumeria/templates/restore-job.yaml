{{- $restore := .Values.restore | default dict }}
{{- if and $restore.survivor .Release.IsInstall }}
{{- $name := include "plumeria.fullname" . }}
{{- $others := list }}
{{- range untilStep 1 (add1 .Values.members | int) 1 }}
{{- if not (has (toString .) (toStrings (append ($restore.lost | default list) $restore.survivor))) }}
{{- $others = append $others . }}
{{- end }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
  # Helm installs the other objects only if the hook succeeds.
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
            - /bin/bash
            - -c
            - |
              {{- .Files.Get "files/restore-survivor.bash" | trim | nindent 14 }}
            - restore
            - --id={{ int $restore.survivor }}
            - --cluster={{ include "plumeria.memberList" . }}
            - --name={{ include "plumeria.clusterName" . }}
            - --data-dir=/var/lib/plumeria/data
            - --log-mib={{ int .Values.storage.logMib }}
            - --old-data-dir=/var/lib/plumeria/data
            {{- range $others }}
            - --old-data-dir=/member-{{ . }}/data
            {{- end }}
            {{- include "plumeria.restoreArguments" $restore | nindent 12 }}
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
            {{- range $others }}
            - {name: member-{{ . }}, mountPath: /member-{{ . }}, readOnly: true}
            {{- end }}
            {{- if $restore.file }}
            - {name: backup, mountPath: /backup, readOnly: true}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-{{ int $restore.survivor }}}
        {{- range $others }}
        - name: member-{{ . }}
          persistentVolumeClaim: {claimName: data-{{ $name }}-{{ . }}}
        {{- end }}
        {{- if $restore.file }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote .Values.backup.claimName }}}
        {{- end }}
{{- end }}
