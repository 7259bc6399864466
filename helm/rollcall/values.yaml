# Each comment below is the description of the key that follows it in docs/reference/chart-values.md.

# The number of nodes. Three or more survive the loss of one. To survive the loss of two, run five with `config.cluster.replicas: 5`. On a scale-up, the new nodes take their share of the stored messages. On a scale-down, the surplus nodes leave the cluster first.
replicaCount: 3
# The odd number of nodes, from ordinal 0, that form the cluster at installation; later nodes join through them. Keep it when `replicaCount` changes. If `replicaCount` is lower, that many form it.
initialMembers: 3

image:
  # The image repository, without the tag.
  repository: rollcall
  # The image tag, which may end in a digest: `0.4.0@sha256:…`. Empty: the chart's version.
  tag: ""
  # The digest, such as `sha256:…`. With it, the tag only names the version in labels.
  digest: ""
  # The pull policy: `Always`, `IfNotPresent` or `Never`.
  pullPolicy: IfNotPresent
# Image pull secrets, as `[{name: …}]`.
imagePullSecrets: []

# Replaces `rollcall` in object names.
nameOverride: ""
# Replaces the whole name. It must not change later, because nodes find each other by it.
fullnameOverride: ""
# Labels for all objects and pods.
commonLabels: {}
# Annotations for all objects, but not for pods (`podAnnotations`).
commonAnnotations: {}
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# The address that all ports bind to; `[::]` for IPv6-only pods.
bindAddress: 0.0.0.0

# The broker's configuration: any key in `docs/reference/configuration.md`, except those that the chart sets itself. Pods are only restarted for keys that need it; running pods apply the others within two minutes. Secrets go into a Secret, everything else into a ConfigMap.
config:
  node:
    # How often a pod checks its configuration for changes.
    reload_interval: 10s

apply:
  # Users, policies, groups, sinks and limits, as `rollcall ctl export` prints them (`docs/guides/gitops.md`). A Job applies them after each install, upgrade and rollback. Give a map, or the text of a file with `--set-file`.
  document: null
  # A Secret whose keys are the variables that the document refers to with `{env: NAME}`.
  secretName: ""
  # Whether to delete what the chart has applied before, and the document no longer has.
  prune: true
  # Whether that may discard queued messages.
  force: false

accessFiles:
  users:
    # A Secret with a file of users, such as Mosquitto's password file (`docs/guides/access.md`). Changes need no restart.
    secretName: ""
    # The file's key in that Secret.
    key: users
  acl:
    # A ConfigMap with a file of permissions, such as Mosquitto's ACL file.
    configMapName: ""
    # Or a Secret with that file.
    secretName: ""
    # The file's key in the ConfigMap or the Secret.
    key: acl

# The seconds a pod may take to stop. Empty: enough to drain its maximum of clients (`config.limits`, `max_connections` of all listeners, `config.drain.rate`), and at least 50. If set, `config.drain.timeout` is derived from it.
terminationGracePeriodSeconds: null

# The MQTT listeners by name, of type `tcp`, `tls`, `ws` or `wss`, with `enabled` and `port` (from 1024). `hostPort` also opens a port of the machine. Every other key of `listeners.NAME` in the reference may be added: limits, `proxy_protocol` with `trusted_proxies`, `tls.client_auth`.
listeners:
  tcp: { enabled: true, type: tcp, port: 1883 }
  tls: { enabled: true, type: tls, port: 8883 }
  ws: { enabled: true, type: ws, port: 8083 }
  wss: { enabled: true, type: wss, port: 8084 }

# The `host:port` at which clients reach a single node: the `node` of events, and where MQTT 5.0 clients are redirected when a node stops. It may contain `$(POD_NAME)`, `$(POD_INDEX)` and `$(POD_IP)`. Empty: the pod's DNS name, which only works inside Kubernetes.
advertisedAddress: ""

# The Services that clients use, by name; `mqtt` bears the release's own name. Each takes `type`, `listeners` (their names; empty: all), `ports` and `nodePorts` (by listener, where they are to be others than the listener's), `labels`, `annotations`, `eachPod: true` for one Service per pod, named after it, and these fields of a Service: `externalTrafficPolicy`, `internalTrafficPolicy`, `loadBalancerClass`, `loadBalancerIP`, `loadBalancerSourceRanges`, `allocateLoadBalancerNodePorts`, `externalIPs`, `sessionAffinity`, `ipFamilyPolicy`, `ipFamilies`.
services:
  mqtt: { type: ClusterIP, listeners: [] }
# The `ipFamilyPolicy` of all Services, such as `PreferDualStack`. Empty: the Kubernetes default.
ipFamilyPolicy: ""
# The `ipFamilies` of all Services.
ipFamilies: []

tls:
  # Mutual TLS between nodes.
  nodes:
    # The source of the certificates: `generated` (a Job creates a CA, which is kept), `certManager`, `secret`, or `off` (anyone who reaches the port can act as a node).
    source: generated
    # With `secret`: a Secret with `ca.crt`, `tls.crt` and `tls.key`, for the pods' DNS names (`*.NAME-nodes.NAMESPACE.svc.DOMAIN`). Its authority must issue nothing but nodes' certificates.
    secretName: ""
    # With `certManager`: the issuer, a private CA, as `{name: …, kind: …}`. Empty: cert-manager creates one.
    issuerRef: {}
    # With `certManager`: more fields of the Certificate, such as `commonName`, `duration` or `subject`.
    certificate: {}
  # The server certificate of `tls` and `wss` listeners.
  listeners:
    # Like `tls.nodes.source`, without `off`. Clients find a generated CA in the Secret `NAME-listeners` under `ca.crt`.
    source: generated
    # With `secret`: a Secret with `tls.crt` and `tls.key`.
    secretName: ""
    # With `certManager`: the issuer, as `{name: …, kind: …}`.
    issuerRef: {}
    # With `certManager`: more fields of the Certificate.
    certificate: {}
    # The host names by which clients reach the listeners. The Services' names are added, except with your own issuer, which may refuse cluster-internal names: it only gets them if this is empty.
    dnsNames: []
  clients:
    # A Secret whose `ca.crt` is the CA of client certificates. Request them with `listeners.NAME.tls.client_auth`.
    secretName: ""

http:
  # The port for health checks, metrics, REST and the event stream.
  port: 8080
  token:
    # Whether HTTP requires a token (`Authorization: Bearer`), except for health checks. Otherwise anyone who reaches it has full access.
    enabled: true
    # A Secret with the tokens. Empty: a Job creates one, which is kept.
    secretName: ""
    # The key of the administrator's token in that Secret.
    key: token
    # The key of the read-only token. Empty: `viewer` in a generated Secret, and none in your own.
    viewerKey: ""
    # The key of Prometheus's token for `/metrics`. Empty: `metrics` in a generated Secret; with your own, Prometheus uses the administrator's token.
    metricsKey: ""
    # For a rotation: keys of that Secret with further tokens, one per line, by role (`admin`, `operator`, `viewer` or `metrics`).
    extraKeys: {}

deviceHttp:
  # Whether devices of Alibaba Cloud's IoT platform can authenticate over HTTPS and fetch firmware, with the certificate of the listeners. Their listener is one with `dialect: alibaba`; `config.device_http.url` is where they reach this.
  enabled: false
  # The port of the device interface.
  port: 8443
  # The type of its Service, which is named after the release with `-devices`.
  serviceType: ClusterIP

ingress:
  # Whether an Ingress routes to HTTP, or to `ws` listeners.
  enabled: false
  className: ""
  annotations: {}
  # The host name.
  host: rollcall.example.com
  # Paths and their targets: `http`, or a listener's name.
  paths:
    - { path: /, to: http }
  # A Secret with the host's certificate.
  tlsSecretName: ""

gateway:
  # Whether a Gateway API HTTPRoute does the same.
  enabled: false
  # The Gateways, as `[{name: …, namespace: …}]`.
  parentRefs: []
  hostnames: []
  # Like those of `ingress`.
  paths:
    - { path: /, to: http }

persistence:
  # Whether each node has a persistent volume. Otherwise a restarted pod joins as a new node, and losing most pods together loses all data.
  enabled: true
  # The size of each volume.
  size: 10Gi
  # The storage class. Empty: the default; `-`: none (`storageClassName: ""`). Its sync latency determines acknowledgement latency.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  annotations: {}

# CPU and memory: see [sizing](../../helm/rollcall/README.md#sizing). With a limit of memory, `config.inbox.max_memory` is a quarter of it, and at most 256 MiB, if you do not set it.
resources:
  requests: { cpu: 500m, memory: 512Mi }

# How long a node must have served without a break before its pod is ready, and so before the next pod is restarted or evicted. From Kubernetes 1.34 on, a rolling update then waits as long again.
minReadySeconds: 10
# Allows an upgrade that restarts pods while some are not ready, which can end the majority. A number allows it only for that revision of the release, which the refusal names; `true` allows it always.
allowDegradedUpgrade: false
# How long a terminating pod still accepts connections, until load balancers have stopped sending any.
preStopSeconds: 5
probes:
  # The other probes start once this one has succeeded.
  startup: { periodSeconds: 1, failureThreshold: 120 }
  # Succeeds when the node has joined, caught up, and reaches a majority. After the loss of its volume, it must also have its replicas again.
  readiness: { periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 2 }
  # Succeeds while the process responds. It ignores other nodes, because a restart would not help. Unless you set `failureThreshold`, it is 6, or more if a failed node has to [wait for a scrape](chart-platforms.md#scrape-interval).
  liveness: { periodSeconds: 10, timeoutSeconds: 5 }

podDisruptionBudget:
  # Whether a PodDisruptionBudget preserves a majority of every Raft group. With two pods it allows no eviction, and a single pod has none.
  enabled: true
  # Maximum pods evicted at the same time, as a number or a percentage. It is lowered to what [the groups survive](chart-lifecycle.md#failures-and-evictions). Empty: that many, but an upgrade does not raise it above 1.
  maxUnavailable: null

# Pod spreading: `ScheduleAnyway` (preferred), `DoNotSchedule` (required), or empty (off).
spread:
  # Over zones.
  zones: ScheduleAnyway
  # Over Kubernetes nodes.
  hosts: ScheduleAnyway
# Constraints of your own, in place of `spread`.
topologySpreadConstraints: []

scaleDown:
  # Whether a hook removes nodes from the cluster before an upgrade or a rollback deletes their pods.
  enabled: true
  # The hook's timeout. For more than 5 minutes, also raise Helm's `--timeout`.
  timeoutSeconds: 240

backup:
  # Whether a CronJob writes backups of the whole cluster.
  enabled: false
  schedule: "0 3 * * *"
  # The time zone of the schedule, such as `Europe/Berlin`. Empty: that of the Kubernetes cluster.
  timeZone: ""
  # How many backups are kept. Older ones are deleted.
  keep: 7
  # The timeout of one backup.
  timeoutSeconds: 3600
  # The age public keys (`age1…`) to which backups are encrypted. The private key of any one of them restores a backup. Empty: no encryption.
  encryptTo: []
  # More environment variables of the job, such as `AZURE_STORAGE_ACCOUNT_NAME`. They replace those of the chart.
  extraEnv: []
  # More labels of the job's pod, such as `azure.workload.identity/use: "true"`.
  podLabels: {}
  volume:
    # An existing claim for the backups. Empty: one is created, and kept after uninstalling.
    existingClaim: ""
    # The size of the created claim.
    size: 10Gi
    # Like that of `persistence`.
    storageClass: ""
  s3:
    # Where backups go in object storage: `s3://BUCKET/PATH/`, `gs://BUCKET/PATH/` or `az://CONTAINER/PATH/`. Empty: to the volume.
    url: ""
    # A Secret whose keys are the variables with the [credentials](chart-platforms.md#object-storage), such as `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. Empty: the job uses the workload identity of its service account.
    secretName: ""
    # An existing service account for the job, so that only backups get that role. Empty: that of the nodes.
    serviceAccountName: ""
    # The region of an `s3://` bucket.
    region: ""
    # The endpoint of an S3-compatible store, such as `https://minio.example.com`.
    endpoint: ""
    # A Secret whose `ca.crt` has the CAs of the endpoint. Empty: the system's CAs.
    caSecretName: ""

networkPolicy:
  # Whether only this release's pods may reach the node-to-node port. In an ambient mesh, see `hboneFrom`.
  enabled: true
  # The NetworkPolicy peers that may use HTTP. Empty: all.
  httpFrom: []
  # The peers that may use the listeners. Empty: all.
  mqttFrom: []
  # The peers that may use the tunnel of [Istio's ambient mode](chart-platforms.md#ambient-mode), which leads to every port. Empty: all, but only this release's pods if `httpFrom` or `mqttFrom` is set or `tls.nodes.source` is not `generated`.
  hboneFrom: []
  egress:
    # Whether nodes may only reach each other, DNS, Istio's control plane, and the targets of the further rules. Jobs are not restricted.
    enabled: false
    # More rules, as of a NetworkPolicy: for sinks, and for servers that check tokens or certificates.
    rules: []

metrics:
  serviceMonitor:
    # Whether a ServiceMonitor makes Prometheus scrape all pods.
    enabled: false
    # The scrape interval. The alerts and `config.node.exit_delay` [adapt to it](chart-platforms.md#scrape-interval), so set it also if Prometheus scrapes without the ServiceMonitor.
    interval: 15s
    # The scrape timeout. Empty: Prometheus's default, at most `interval`.
    scrapeTimeout: ""
    # Relabelings of a pod's series. The defaults make alerts and dashboards name the pod instead of its address. Keep `namespace` and `job`, by which alerts distinguish clusters.
    relabelings:
      - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
    # Metric relabelings, which change or drop single metrics.
    metricRelabelings: []
    # Labels by which Prometheus selects the ServiceMonitor.
    labels: {}
    annotations: {}
  rules:
    # Whether the alerts are installed as a PrometheusRule. With `serviceMonitor`, Prometheus also notices if it never finds this cluster.
    enabled: false
    # The labels that [identify this release's series](chart-platforms.md#which-series-the-alerts-read), such as `{namespace: mqtt, job: brokers}`. They add to those that the ServiceMonitor gives them. Without either: the namespace and the pods' names.
    targetLabels: {}
    # The base URL of the runbook links in alerts. Every node serves the runbooks at `/docs/runbooks`. Empty: that path at `config.http.url`, or at `http://127.0.0.1:8080` for `kubectl port-forward`.
    runbookUrl: ""
    groupOffline:
      # The fraction of a presence group's usually online clients that must be offline for the alert `RollcallGroupOffline`.
      ratio: 0.4
      # The minimum number of such clients, which keeps small groups silent.
      minClients: 10
      # How long they must be offline. It should exceed the time that clients take to reconnect in a rolling restart.
      for: 5m
    labels: {}
    annotations: {}
  alertmanagerConfig:
    # Whether Alertmanager inhibits alerts that are caused by others.
    enabled: false
    # Labels by which Alertmanager selects this configuration.
    labels: {}
    annotations: {}
  dashboards:
    # Whether Grafana's dashboards are installed as ConfigMaps.
    enabled: false
    # Labels by which Grafana's sidecar finds them.
    labels: { grafana_dashboard: "1" }
    # Annotations, for example the one that names the folder in Grafana.
    annotations: {}

serviceAccount:
  # Whether the nodes get a service account of their own. They never use its token.
  create: true
  # The name of the created or existing service account. Empty: the release's name, or `default` if none is created.
  name: ""
  annotations: {}

# Pods that run once: before an install or an upgrade, for `helm test`, and for backups.
jobs:
  # A service account with the permissions in `templates/jobs.yaml`. Empty: a temporary one is created for the upgrade.
  serviceAccountName: ""
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 256Mi }
  # Labels of these pods, such as `sidecar.istio.io/inject: "false"` for [Istio before 1.24](chart-platforms.md#sidecar-mode).
  podLabels: {}
  podAnnotations: {}

# More environment variables of the container. They take precedence over `config`: `ROLLCALL__ACCESS__JWT__SECRET` is `access.jwt.secret`. One that the chart sets too, such as `ROLLCALL__NODE__ZONE`, replaces the chart's. Only `POD_NAME`, `POD_IP` and `POD_INDEX` cannot be changed.
extraEnv: []
# ConfigMaps and Secrets with such variables, as `[{secretRef: {name: …}}]`.
extraEnvFrom: []
# More volumes of the pod.
extraVolumes: []
# More volume mounts of the container.
extraVolumeMounts: []
initContainers: []
# More containers of the pod.
extraContainers: []
# More fields of the pod, such as `dnsConfig`, `hostAliases` or `runtimeClassName`.
podSpec: {}
# More manifests, as objects or as text. Both may contain templates.
extraManifests: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# Whether the platform assigns user and group ids, as [OpenShift](chart-platforms.md#openshift) does. No pod then has the `runAsUser`, `runAsGroup` and `fsGroup` of `podSecurityContext`.
assignedUserIds: false
# The pod's security context. The image's user is 10001.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
# The container's security context.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
