# The manifest of version 0.1.2, without its comments.
---
apiVersion: v1
kind: Service
metadata:
  name: plumeria
  labels: {app.kubernetes.io/name: plumeria}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: plumeria}
  ports:
    - {name: locks, port: 7101}
    - {name: metrics, port: 7111}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: plumeria
  labels: {app.kubernetes.io/name: plumeria}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: plumeria}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: plumeria
  labels: {app.kubernetes.io/name: plumeria}
spec:
  serviceName: plumeria
  replicas: 3
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: plumeria}
  template:
    metadata:
      labels: {app.kubernetes.io/name: plumeria}
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: plumeria}
      containers:
        - name: lock-server
          image: plumeria:0.1.2
          command: [/usr/bin/lock-server]
          env:
            - name: LOCK_SERVER_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: LOCK_SERVER_CLUSTER
              value: 1=plumeria-1.plumeria:7101,2=plumeria-2.plumeria:7101,3=plumeria-3.plumeria:7101
            - {name: LOCK_SERVER_LISTEN, value: "[::]:7101"}
            - {name: LOCK_SERVER_METRICS_LISTEN, value: "[::]:7111"}
            - {name: LOCK_SERVER_DATA_DIR, value: /var/lib/plumeria/data}
            - {name: LOCK_SERVER_TLS_CA, value: /etc/plumeria/tls/ca.crt}
            - {name: LOCK_SERVER_TLS_CERT, value: /etc/plumeria/tls/member-$(LOCK_SERVER_ID).crt}
            - {name: LOCK_SERVER_TLS_KEY, value: /etc/plumeria/tls/member-$(LOCK_SERVER_ID).key}
          ports:
            - {name: locks, containerPort: 7101}
            - {name: metrics, containerPort: 7111}
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/plumeria}
            - {name: tls, mountPath: /etc/plumeria/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: plumeria-tls, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
