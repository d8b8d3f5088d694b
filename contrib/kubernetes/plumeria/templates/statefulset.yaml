{{- include "plumeria.checkValues" . -}}
{{- include "plumeria.checkRestore" . -}}
{{- include "plumeria.checkInstalled" . -}}
{{- include "plumeria.checkMajority" . -}}
{{- /* `--reuse-values` leaves out the defaults that the installed chart did not have, so the templates repeat them. */ -}}
{{- $restore := .Values.restore | default dict -}}
{{- $name := include "plumeria.fullname" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
  {{- with $restore.survivor }}
  # No member runs before the claims of the old cluster are deleted.
  annotations:
    plumeria/survivor: {{ int . | quote }}
  {{- end }}
spec:
  serviceName: {{ quote $name }}
  {{- /* Only one pod runs during a restore, because the others may be unable to mount the backup's volume. */}}
  replicas: {{ if $restore.survivor }}0{{ else if $restore.enabled }}1{{ else }}{{ int .Values.members }}{{ end }}
  # The number in a pod's name is the member's id.
  ordinals: {start: 1}
  # A member is ready only when a majority runs, so all must start at once.
  podManagementPolicy: Parallel
  # Time for clients to connect to a restarted member before an update stops the next one.
  minReadySeconds: 45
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
      # The longest time for which a member that the majority needs delays its stop.
      terminationGracePeriodSeconds: {{ (.Values.updates).waitSeconds | default 3600 | int }}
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
      {{- if $restore.enabled }}
      initContainers:
        - name: restore
          {{- include "plumeria.container" . | nindent 10 }}
          command:
            - /bin/bash
            - -c
            - |
              {{- .Files.Get "files/restore.bash" | trim | nindent 14 }}
            - restore
            {{- include "plumeria.restoreArguments" $restore | nindent 12 }}
          env:
            {{- include "plumeria.memberEnv" . | nindent 12 }}
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            {{- include "plumeria.memberMounts" . | nindent 12 }}
            {{- if $restore.file }}
            - {name: backup, mountPath: /backup, readOnly: true}
            {{- end }}
      {{- end }}
      containers:
        - name: lock-server
          {{- include "plumeria.container" . | nindent 10 }}
          # Replaces the arguments of the image, which name a configuration file.
          command: [/usr/bin/lock-server]
          env:
            {{- include "plumeria.memberEnv" . | nindent 12 }}
            # These are for the hook below, and for `kubectl exec POD -- lockctl`.
            {{- include "plumeria.lockctlEnv" (list . "$(LOCK_SERVER_ID)") | nindent 12 }}
            - {name: READY_SERVICE, value: {{ $name }}-ready}
          # A rolling update ignores the disruption budget, and deletes a pod even if another one is down.
          lifecycle:
            preStop:
              exec:
                command:
                  - /bin/bash
                  - -c
                  - |
                    {{- .Files.Get "files/before-stop.bash" | trim | nindent 20 }}
          ports:
            - {name: locks, containerPort: 7101}
            - {name: metrics, containerPort: 7111}
          # A member that copies a large state or opens a large store has ten minutes to start.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 5
            failureThreshold: 120
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
            terminationGracePeriodSeconds: 30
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
            {{- include "plumeria.memberMounts" . | nindent 12 }}
      volumes:
        {{- include "plumeria.tlsVolume" . | nindent 8 }}
        {{- if and $restore.enabled $restore.file }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote .Values.backup.claimName }}}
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
