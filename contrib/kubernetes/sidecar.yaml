# A program with `lockctl serve` beside it, on Kubernetes 1.29 or later. The program reaches the
# cluster of plumeria.yaml at http://127.0.0.1:7180. See docs/operate/http-service.md.
#
#   kubectl create secret generic plumeria-client \
#     --from-file=tls/ca.crt --from-file=tls/me.crt --from-file=tls/me.key
#   kubectl apply -f sidecar.yaml
#
# Set both images to their places in your registry. Do not put several services behind one
# Kubernetes Service: a session exists only at the service that opened it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: worker}
    spec:
      securityContext: {fsGroup: 10001}
      # An init container that keeps running starts before the program, and stops after it.
      initContainers:
        - name: locks
          restartPolicy: Always
          image: plumeria:0.3.0
          # Probes come from outside of the pod. If the nodes have no IPv6, write 0.0.0.0:7181.
          command: [/usr/bin/lockctl, serve, --metrics-listen, "[::]:7181", --stop-timeout, 2s]
          env:
            - name: LOCK_ENDPOINTS
              value: plumeria-member-1:7101,plumeria-member-2:7101,plumeria-member-3:7101
            - {name: LOCK_TLS_CA, value: /etc/plumeria/tls/ca.crt}
            - {name: LOCK_TLS_CERT, value: /etc/plumeria/tls/me.crt}
            - {name: LOCK_TLS_KEY, value: /etc/plumeria/tls/me.key}
            # Every container in this pod may use the certificate, without an access token.
            - {name: LOCK_TRUST_LOCAL, value: "true"}
          ports:
            - {name: lock-metrics, containerPort: 7181}
          # The program starts when the service has reached the cluster.
          startupProbe:
            httpGet: {path: /readyz, port: lock-metrics}
            periodSeconds: 1
            failureThreshold: 300
          # A restart ends all sessions, so this probe does not depend on the cluster.
          livenessProbe:
            httpGet: {path: /healthz, port: lock-metrics}
            periodSeconds: 10
            timeoutSeconds: 5
          resources:
            requests: {cpu: 10m, memory: 32Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tls, mountPath: /etc/plumeria/tls, readOnly: true}
      containers:
        - name: worker
          image: your-worker:1
          env:
            - {name: LOCK_URL, value: "http://127.0.0.1:7180"}
      volumes:
        - name: tls
          secret: {secretName: plumeria-client, defaultMode: 0440}
