# A cluster of three members on Kubernetes 1.28 or later. This is the output of the Helm chart in
# the directory plumeria with its default values, which the script update-manifest writes.
#
# Create the certificates and deploy the members:
#
#   lock-server certs tls --member 1 --member 2 --member 3 --client operator --client me
#   kubectl create secret generic plumeria-tls --from-file=tls/ca.crt \
#     --from-file=tls/member-1.crt --from-file=tls/member-1.key \
#     --from-file=tls/member-2.crt --from-file=tls/member-2.key \
#     --from-file=tls/member-3.crt --from-file=tls/member-3.key
#   kubectl apply -f plumeria.yaml
#
# Set `image` to the place in your registry to which you pushed the image. Clients in the same
# namespace use tls/me.crt, tls/me.key, tls/ca.crt and
#
#   LOCK_ENDPOINTS=plumeria-member-1:7101,plumeria-member-2:7101,plumeria-member-3:7101
#
# The pods are not ready until you create the cluster. Once all three are running, run this command once.
# After the loss of all volumes, restore the cluster instead.
#
#   kubectl exec plumeria-1 -- lockctl init
#
# To add a member, put its certificate into the secret, follow docs/operate/members.md, add it to
# LOCK_SERVER_CLUSTER, give it a Service, and raise `replicas`.
# After you remove the last member, lower `replicas`.
---
# Source: plumeria/templates/poddisruptionbudget.yaml
# Kubernetes may stop one member at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "plumeria"
  labels:
    app.kubernetes.io/name: "plumeria"
    app.kubernetes.io/instance: "plumeria"
    app.kubernetes.io/part-of: "plumeria"
    app.kubernetes.io/managed-by: "Helm"
    helm.sh/chart: "plumeria-0.3.0"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "plumeria"

---
# Source: plumeria/templates/service.yaml
# Gives each pod a name of its own. Members that a chart up to 0.1.5 has created use these names.
apiVersion: v1
kind: Service
metadata:
  name: "plumeria"
  labels:
    app.kubernetes.io/name: "plumeria"
    app.kubernetes.io/instance: "plumeria"
    app.kubernetes.io/part-of: "plumeria"
    app.kubernetes.io/managed-by: "Helm"
    helm.sh/chart: "plumeria-0.3.0"
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: "plumeria"
  ports:
    - {name: locks, port: 7101}
    - {name: metrics, port: 7111}
---
# Source: plumeria/templates/service.yaml
# Resolves while a ready member is not being stopped. Members look it up before they stop.
apiVersion: v1
kind: Service
metadata:
  name: plumeria-ready
  labels:
    app.kubernetes.io/name: "plumeria"
    app.kubernetes.io/instance: "plumeria"
    app.kubernetes.io/part-of: "plumeria"
    app.kubernetes.io/managed-by: "Helm"
    helm.sh/chart: "plumeria-0.3.0"
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: "plumeria"
  ports:
    - {name: locks, port: 7101}
---
# Source: plumeria/templates/service.yaml
# Gives member 1 an IP address that outlives its pods, so members and clients may cache it.
apiVersion: v1
kind: Service
metadata:
  name: plumeria-member-1
  labels:
    app.kubernetes.io/name: "plumeria"
    app.kubernetes.io/instance: "plumeria"
    app.kubernetes.io/part-of: "plumeria"
    app.kubernetes.io/managed-by: "Helm"
    helm.sh/chart: "plumeria-0.3.0"
spec:
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: "plumeria"
    statefulset.kubernetes.io/pod-name: plumeria-1
  ports:
    - {name: locks, port: 7101}
---
# Source: plumeria/templates/service.yaml
# Gives member 2 an IP address that outlives its pods, so members and clients may cache it.
apiVersion: v1
kind: Service
metadata:
  name: plumeria-member-2
  labels:
    app.kubernetes.io/name: "plumeria"
    app.kubernetes.io/instance: "plumeria"
    app.kubernetes.io/part-of: "plumeria"
    app.kubernetes.io/managed-by: "Helm"
    helm.sh/chart: "plumeria-0.3.0"
spec:
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: "plumeria"
    statefulset.kubernetes.io/pod-name: plumeria-2
  ports:
    - {name: locks, port: 7101}
---
# Source: plumeria/templates/service.yaml
# Gives member 3 an IP address that outlives its pods, so members and clients may cache it.
apiVersion: v1
kind: Service
metadata:
  name: plumeria-member-3
  labels:
    app.kubernetes.io/name: "plumeria"
    app.kubernetes.io/instance: "plumeria"
    app.kubernetes.io/part-of: "plumeria"
    app.kubernetes.io/managed-by: "Helm"
    helm.sh/chart: "plumeria-0.3.0"
spec:
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: "plumeria"
    statefulset.kubernetes.io/pod-name: plumeria-3
  ports:
    - {name: locks, port: 7101}

---
# Source: plumeria/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "plumeria"
  labels:
    app.kubernetes.io/name: "plumeria"
    app.kubernetes.io/instance: "plumeria"
    app.kubernetes.io/part-of: "plumeria"
    app.kubernetes.io/managed-by: "Helm"
    helm.sh/chart: "plumeria-0.3.0"
spec:
  serviceName: "plumeria"
  replicas: 3
  # The number in a pod's name is the member's id.
  ordinals: {start: 1}
  # A member is ready only when a majority runs, so all must start at once.
  podManagementPolicy: Parallel
  # Time for clients to connect to a restarted member before an update stops the next one.
  minReadySeconds: 45
  selector:
    matchLabels:
      app.kubernetes.io/name: "plumeria"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: "plumeria"
        app.kubernetes.io/instance: "plumeria"
        app.kubernetes.io/part-of: "plumeria"
        app.kubernetes.io/managed-by: "Helm"
        helm.sh/chart: "plumeria-0.3.0"
    spec:
      # The longest time for which a member that the majority needs delays its stop.
      terminationGracePeriodSeconds: 3600
      automountServiceAccountToken: false
      # Kubernetes would add a variable for each service. The programs need none of them.
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      # Two members on one node would fail together. For a test on fewer nodes than members, remove this.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: "kubernetes.io/hostname"
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: "plumeria"
      containers:
        - name: lock-server
          image: plumeria:0.3.0
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # Replaces the arguments of the image, which name a configuration file.
          command: [/usr/bin/lock-server]
          env:
            - name: LOCK_SERVER_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: LOCK_SERVER_CLUSTER
              value: 1=plumeria-member-1:7101,2=plumeria-member-2:7101,3=plumeria-member-3:7101
            - {name: LOCK_SERVER_NAME, value: "plumeria"}
            - {name: LOCK_SERVER_NO_BOOTSTRAP, value: "false"}
            # [::] accepts IPv4 and IPv6. If the kernel of the nodes has no IPv6, write 0.0.0.0.
            - {name: LOCK_SERVER_LISTEN, value: "[::]:7101"}
            - {name: LOCK_SERVER_METRICS_LISTEN, value: "[::]:7111"}
            - {name: LOCK_SERVER_DATA_DIR, value: /var/lib/plumeria/data}
            - {name: LOCK_SERVER_LOG_MIB, value: "64"}
            - {name: LOCK_SERVER_TLS_CA, value: /etc/plumeria/tls/ca.crt}
            - {name: LOCK_SERVER_TLS_CERT, value: /etc/plumeria/tls/member-$(LOCK_SERVER_ID).crt}
            - {name: LOCK_SERVER_TLS_KEY, value: /etc/plumeria/tls/member-$(LOCK_SERVER_ID).key}
            # These are for the hook below, and for `kubectl exec POD -- lockctl`.
            - {name: LOCK_ENDPOINTS, value: "plumeria-member-1:7101,plumeria-member-2:7101,plumeria-member-3:7101"}
            - {name: LOCK_TLS_CLUSTER, value: "plumeria"}
            - {name: LOCK_TLS_CA, value: /etc/plumeria/tls/ca.crt}
            - {name: LOCK_TLS_CERT, value: /etc/plumeria/tls/member-$(LOCK_SERVER_ID).crt}
            - {name: LOCK_TLS_KEY, value: /etc/plumeria/tls/member-$(LOCK_SERVER_ID).key}
            - {name: READY_SERVICE, value: plumeria-ready}
          # A rolling update ignores the disruption budget, and deletes a pod even if another one is down.
          lifecycle:
            preStop:
              exec:
                command:
                  - /bin/bash
                  - -c
                  - |
                    # Delays the stop of this member while the majority needs it.
                    # shellcheck shell=bash
                    doubts=0
                    # The way out. A kubelet ignores a shorter grace period while this hook runs. The file ends with the pod.
                    stop_now=/dev/shm/stop-now
                    # A failover or a failed DNS query must not end the wait, so only five doubts in a row do.
                    while ((doubts < 5)) && [[ ! -e $stop_now ]]; do
                        members=$(lockctl members --json | grep -o '{"id":[^}]*')
                        working=$(grep -E '"role":"(primary|backup|witness)"' <<< "$members" | grep '"in_sync":true')
                        voters=$(grep -v '"role":"learner"' <<< "$members" | grep -c .)
                        others=$(grep -v "^{\"id\":$LOCK_SERVER_ID," <<< "$working" | grep -c .)
                        if ((others > voters / 2 || voters == 1 || voters == 2)); then
                            break
                        fi
                        # Waiting is useless if the majority is lost already, or if all ready pods are being stopped.
                        if (($(grep -c . <<< "$working") > voters / 2)) && getent hosts "$READY_SERVICE" > /dev/null; then
                            doubts=0
                            echo "the stop waits for another member: only $others of $voters members would remain;" \
                                "to stop anyway, run 'touch $stop_now' in this pod" >> /proc/1/fd/2
                        else
                            ((doubts += 1))
                            echo "the stop finds no majority to protect (check $doubts of 5)" >> /proc/1/fd/2
                        fi
                        sleep 2
                    done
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
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
          volumeMounts:
            - {name: data, mountPath: /var/lib/plumeria}
            - {name: tls, mountPath: /etc/plumeria/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: "plumeria-tls", defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
