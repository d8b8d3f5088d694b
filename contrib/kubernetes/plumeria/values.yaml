# NAME below is the name of the StatefulSet and of its Service. It is the name of the Helm release if that
# contains "plumeria", and RELEASE-plumeria otherwise. Each Helm release is a cluster of its own.

# fullnameOverride replaces NAME. Do not change it after the installation: a new name starts a second cluster.
fullnameOverride: ""

# members is the number of members, from 1 to 9. Three tolerate one failure, five tolerate two. With fewer than
# three, each restart of a pod interrupts the service.
members: 3

# memberChange confirms that an operator has changed the cluster's member list, for example "3-to-4". A new value
# of `members` only starts or stops pods, so `helm upgrade` refuses it without this confirmation.
#
# To add member 4 (without cert-manager, first put its certificate into the secret):
#
#   kubectl exec NAME-1 -- lockctl members add 4 NAME-member-4:7101
#   helm upgrade RELEASE CHART --reuse-values --set members=4,memberChange=3-to-4
#
# Only the member with the highest number can leave. To remove member 4:
#
#   kubectl exec NAME-1 -- lockctl members remove 4
#   helm upgrade RELEASE CHART --reuse-values --set members=3,memberChange=4-to-3
#   kubectl delete pvc data-NAME-4
#
# The check reads the installed objects. `helm template`, tools that build on it, and `helm rollback` skip it.
# If that stops a majority, the cluster does not serve until you restore the number. The volumes remain.
memberChange: ""

# noBootstrap makes the members reject `lockctl init`, so that nobody can create an empty cluster by mistake after
# the loss of all volumes. Set it only once the cluster exists.
noBootstrap: false

# updates protects the majority while pods are replaced. See docs/operate/kubernetes.md#updates.
updates:
  # updates.waitSeconds is the longest time for which a member that the majority needs delays its stop.
  waitSeconds: 3600
  # updates.forceRevision allows one upgrade although the majority has no member to spare. It is the number of the
  # new Helm revision, which the refusal names.
  forceRevision: 0

backup:
  # backup.schedule is a cron expression in UTC, such as "0 * * * *". If it is empty, there are no backups.
  schedule: ""
  # backup.claimName is your PersistentVolumeClaim for the files NAME/TIME.backup. The chart never deletes it.
  claimName: ""
  # backup.keep is the number of files that are kept.
  keep: 24

# restore creates a new cluster after the loss of the volumes. Follow docs/operate/kubernetes.md#restore.
restore:
  # restore.survivor is the number of the member whose volume has survived. No member runs while it is set.
  survivor: 0
  # restore.lost lists the members whose volumes cannot be read. The restore reads those of all others.
  lost: []
  # restore.enabled is for the loss of all volumes. It runs only member 1, and restores its empty volume first.
  enabled: false
  # restore.file is the path of the backup in backup.claimName, such as "plumeria/2026-01-31T120000Z.backup".
  file: ""
  # restore.withoutBackup creates an empty cluster instead, which also waits for the leases of the old one.
  withoutBackup: false
  # restore.maxLease is the longest lease of your clients plus their lock delay. No session opens for this time.
  maxLease: "1h"
  # restore.tokenFloor is the greatest fencing token that your stores have seen. All new tokens are greater.
  tokenFloor: 0
  # restore.smallTokens keeps counter tokens. restore.tokenFloor must then exceed every token of the old cluster.
  smallTokens: false
  # restore.clockTokens switches permanently to 16-digit tokens. A cluster with counter tokens needs one of the two.
  clockTokens: false

# clusterName is the cluster's name in the members' certificates. The default is NAME. Unless it is "plumeria",
# `lock-server certs` needs it as --name, and clients as LOCK_TLS_CLUSTER. It is fixed after the installation.
clusterName: ""

# clusterDomain is the DNS domain of Kubernetes, usually "cluster.local". Set it if clients run in other namespaces.
# Members then have addresses such as NAME-member-1.NAMESPACE.svc.cluster.local:7101 instead of NAME-member-1:7101.
# It is fixed after the installation.
clusterDomain: ""

# listenAddress is "[::]", which accepts IPv4 and IPv6, or "0.0.0.0" for nodes whose kernel has no IPv6.
listenAddress: "[::]"

image:
  # image.repository is the place in your registry to which you pushed the image of contrib/container.
  repository: "plumeria"
  # image.tag is the version. The default is that of the chart.
  tag: ""
  # image.pullPolicy is Always, IfNotPresent or Never.
  pullPolicy: "IfNotPresent"
  # image.pullSecrets lists the names of the secrets for a private registry.
  pullSecrets: []

# storage describes the volume of each member. It is fixed after the installation. `helm uninstall` keeps the volumes.
storage:
  # storage.size must hold the log and two snapshots. See docs/operate/deploy.md#sizing.
  size: "10Gi"
  # storage.className is the StorageClass. If it is empty, Kubernetes uses its default class.
  className: ""
  # storage.logMib is the size of the log in MiB, from 4 to 65536.
  logMib: 64

# resources has the requests and limits of each member, and of the pod that saves a backup.
# A member that a CPU limit throttles can cause a failover.
resources:
  requests:
    cpu: "500m"
    memory: "512Mi"

# tls selects the source of the certificates. Members read renewed certificates without a restart.
tls:
  # tls.secretName is your secret with ca.crt, and with member-N.crt and member-N.key of each member.
  # The default is NAME-tls. `helm install` prints the commands that create it.
  secretName: ""
  certManager:
    # tls.certManager.enabled lets cert-manager issue the certificates instead.
    enabled: false
    # tls.certManager.issuerRef names the issuer, which must be a private CA. Use it only for this cluster: the
    # members accept each of its certificates, and a certificate with a member's name can act as that member.
    issuerRef:
      name: ""
      kind: "Issuer"
      group: "cert-manager.io"
    # tls.certManager.caSecretName is required, and names your secret whose ca.crt contains the trusted CAs. Don't use a
    # secret that cert-manager writes, because it drops the old CA on renewal (docs/operate/kubernetes.md#cert-manager).
    caSecretName: ""
    # tls.certManager.duration is the validity of each certificate, in hours.
    duration: "2160h"
    # tls.certManager.clients lists names of clients. Each gets the secret NAME-client-CLIENT with tls.crt and tls.key.
    # Add "operator" to manage the cluster from outside its pods.
    clients: []

access:
  # access.enabled replaces the built-in rules, under which every client may use locks, but only "operator" and the
  # members may manage the cluster. The members then reject every request that access.rules does not allow.
  enabled: false
  # access.rules lists the rules of docs/operate/security.md#access-rules. Members read changes without a restart.
  #
  #   - {client: "nightly", prefix: "backup/", may: ["acquire", "list"]}
  #   - {client: "operator", may: ["list", "force-release", "members", "promote", "backup"]}
  #   - {client: "spiffe://example.org/shop", prefix: "shop/", may: ["acquire"], quota: {sessions: 5000}}
  #   - {client: "*", quota: {sessions: 100, lock-entries: 10000, watches: 100, marks: 1000}}
  rules: []

oneAddress:
  # oneAddress.enabled adds the Service NAME-clients. Its port 7121 is all that a client must reach.
  # It also turns on the members' forward-spares, so each client keeps a connection to every replica.
  enabled: false
  # oneAddress.type is ClusterIP, NodePort or LoadBalancer.
  type: "ClusterIP"
  # oneAddress.annotations are for that Service, for example to get an internal load balancer. The load balancer
  # must be sized for forward-spares (see docs/operate/addresses.md), and allow an idle time of 2 minutes.
  annotations: {}

web:
  # web.enabled runs the web page in one pod. Open it with `kubectl port-forward deployment/NAME-web 7180`.
  # The page's port also offers the HTTP API, with all rights of web.clientName. Programs that take locks
  # over HTTP should have a service of their own, as in contrib/kubernetes/sidecar.yaml.
  enabled: false
  # web.clientName is the name in the page's client certificate. With access.enabled, the chart adds a rule that
  # allows it "list". To take locks away on the page, add a rule with "force-release", or use the name "operator".
  clientName: "web"
  # web.clientSecretName is your secret with that certificate: ca.crt, tls.crt and tls.key. The default is
  # NAME-client-CLIENT, which cert-manager creates if it is enabled.
  clientSecretName: ""
  # web.tokenSecretName is your secret whose key `token` is a line of 16 or more ASCII characters. Forced releases need it.
  tokenSecretName: ""
  service:
    # web.service.enabled offers the page as the Service NAME-web on port 7180. Each request then needs HTTPS and the token.
    enabled: false
    # web.service.type is ClusterIP, NodePort or LoadBalancer.
    type: "ClusterIP"
    # web.service.httpsSecretName is your secret with the certificate for HTTPS: tls.crt and tls.key.
    httpsSecretName: ""
  # web.resources has the requests and limits of the page. It keeps a copy of all locks while it is in use.
  resources:
    requests:
      cpu: "10m"
      memory: "64Mi"

# monitoring adds objects for Prometheus and Grafana. Members always serve /metrics on port 7111.
monitoring:
  # monitoring.podMonitor lets the Prometheus Operator scrape the members, with the label job="NAMESPACE/NAME".
  podMonitor: false
  # monitoring.interval is the time between two scrapes.
  interval: "15s"
  # monitoring.alerts adds the alerts of docs/operate/monitoring.md#alerts for this cluster. It needs monitoring.podMonitor.
  alerts: false
  # monitoring.labels are the labels by which your Prometheus selects PodMonitors and PrometheusRules.
  labels: {}
  # monitoring.dashboard adds a ConfigMap with the label grafana_dashboard="1", for the sidecar of Grafana's chart.
  # The dashboard shows all clusters, so enable it for only one of them.
  dashboard: false

# env sets variables of the members: RUST_LOG, LOCK_SERVER_LOG_FORMAT, LOCK_SERVER_MAX_CONNECTIONS,
# LOCK_SERVER_NETWORK_THREADS, LOCK_SERVER_HISTORY_MIB, LOCK_SERVER_HISTORY_THRESHOLD, LOCK_SERVER_METRICS_PREFIXES,
# LOCK_SERVER_OTLP_ENDPOINT, LOCK_SERVER_TOKENS and, for a throwaway cluster, LOCK_SERVER_AUTO_INIT.
# See `lock-server --help`.
env: {}

# spreadBy is a label of the nodes. No two members run on nodes with the same value of it. Write
# "topology.kubernetes.io/zone" for one member in each zone, or "" for a test on fewer nodes than members.
spreadBy: "kubernetes.io/hostname"

# nodeSelector limits all pods to the nodes with these labels.
nodeSelector: {}

# tolerations lists the taints that all pods tolerate.
tolerations: []

# priorityClassName is the PriorityClass of the members.
priorityClassName: ""

# podAnnotations are added to the members' pods.
podAnnotations: {}

# podSecurityContext applies to all pods. Set the three ids to null if your platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: "OnRootMismatch"
  seccompProfile:
    type: "RuntimeDefault"
