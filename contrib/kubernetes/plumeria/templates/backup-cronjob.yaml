{{- if (.Values.backup).schedule }}
{{- $name := include "plumeria.fullname" . }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- /* The name of a CronJob has at most 52 characters, like that of the StatefulSet, so it gets no suffix. */}}
  name: {{ quote $name }}
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  timeZone: Etc/UTC
  # During a restore, a new backup could delete the file that is being restored.
  suspend: {{ not (empty (or (.Values.restore).enabled (.Values.restore).survivor)) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A pod that cannot start, for example without its volume, must fail its job.
      activeDeadlineSeconds: 900
      template:
        metadata:
          labels:
            app.kubernetes.io/name: {{ $name }}.backup
            {{- include "plumeria.commonLabels" . | nindent 12 }}
        spec:
          restartPolicy: Never
          {{- include "plumeria.pod" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "plumeria.container" . | nindent 14 }}
              command:
                - /bin/bash
                - -c
                - |
                  {{- .Files.Get "files/backup.bash" | trim | nindent 18 }}
              env:
                - {name: FOLDER, value: /backup/{{ $name }}}
                - {name: KEEP, value: "{{ .Values.backup.keep | default 24 | int }}"}
                {{- include "plumeria.lockctlEnv" (list . "1") | nindent 16 }}
              {{- with .Values.resources }}
              resources:
                {{- toYaml . | nindent 16 }}
              {{- end }}
              volumeMounts:
                - {name: backup, mountPath: /backup}
                - {name: tls, mountPath: /etc/plumeria/tls, readOnly: true}
          volumes:
            {{- include "plumeria.tlsVolume" . | nindent 12 }}
            - name: backup
              persistentVolumeClaim: {claimName: {{ quote .Values.backup.claimName }}}
{{- end }}
