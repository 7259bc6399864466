# Each comment below is the description of the key that follows it in README.md.

# How many nodes run. Three survive the loss of one, five the loss of two. Before a lower number takes effect, the nodes above it leave the cluster.
replicaCount: 3
# How many nodes form the cluster when it is installed: an odd number. They are the ones with the lowest numbers; later ones find the cluster through them. Leave it as it is when `replicaCount` changes. If `replicaCount` is lower, that many form it.
initialMembers: 3

image:
  # Where the image is pulled from, without the tag.
  repository: rollcall
  # The version; empty: that of the chart.
  tag: ""
  # The digest, such as `sha256:…`. With it, the tag only names the version in labels.
  digest: ""
  # When it is pulled: `Always`, `IfNotPresent` or `Never`.
  pullPolicy: IfNotPresent
# Secrets for pulling it, as `[{name: …}]`.
imagePullSecrets: []

# Takes the place of `rollcall` in the names of the objects.
nameOverride: ""
# Takes the place of the whole name. It must not change later: nodes are found by it.
fullnameOverride: ""
# Labels for all objects and pods.
commonLabels: {}
# Annotations for all objects, but not for pods (`podAnnotations`).
commonAnnotations: {}
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# What the ports are bound to; `[::]` where pods have only IPv6 addresses.
bindAddress: 0.0.0.0

# The program's configuration: any key of its reference (`docs/configuration.md`), section by section, but those that the chart sets itself. Pods are only restarted for keys that need it; running ones take up the others within two minutes. Secrets go into a Secret, everything else into a ConfigMap.
config:
  node:
    # How often a pod looks whether its configuration has changed.
    reload: 10s

accessFiles:
  users:
    # A Secret with a file of users, such as Mosquitto's password file (`docs/access.md`). Changes need no restart.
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

# How many seconds a pod may take to stop. Empty: as long as it needs to send away all the clients that it may have (`config.limits`, `max_connections` of all listeners, `config.drain.rate`), and at least 50. If you set it, `config.drain.timeout` follows from it.
terminationGracePeriodSeconds: null

# The MQTT listeners by name, of type `tcp`, `tls`, `ws` or `wss`, with `enabled` and `port` (from 1024). `hostPort` also opens a port of the machine. Every other key of `listeners.NAME` in the reference may be added: limits, `proxy_protocol` with `trusted_proxies`, `tls.client_auth`.
listeners:
  tcp: { enabled: true, type: tcp, port: 1883 }
  tls: { enabled: true, type: tls, port: 8883 }
  ws: { enabled: true, type: ws, port: 8083 }
  wss: { enabled: true, type: wss, port: 8084 }

# The address under which clients reach a single node, as `host:port`: the `node` of events, and where clients of MQTT 5.0 are sent when a node stops. `$(POD_NAME)`, `$(POD_INDEX)` (its number) and `$(POD_IP)` may stand in it. Empty: the pod's DNS name, which only clients in the Kubernetes cluster can use.
advertisedAddress: ""

# The Services that clients use, by name; `mqtt` bears the release's own name. Each takes `type`, `listeners` (their names; empty: all), `ports` and `nodePorts` (by listener, where they are to be others than the listener's), `labels`, `annotations`, `eachPod: true` for one Service per pod, named after it, and these fields of a Service: `externalTrafficPolicy`, `internalTrafficPolicy`, `loadBalancerClass`, `loadBalancerIP`, `loadBalancerSourceRanges`, `allocateLoadBalancerNodePorts`, `externalIPs`, `sessionAffinity`, `ipFamilyPolicy`, `ipFamilies`.
services:
  mqtt: { type: ClusterIP, listeners: [] }
# The `ipFamilyPolicy` of all Services, such as `PreferDualStack`. Empty: as the Kubernetes cluster has it.
ipFamilyPolicy: ""
# The `ipFamilies` of all Services.
ipFamilies: []

tls:
  # Between nodes, where each checks the other's certificate.
  nodes:
    # Where the certificates come from: `generated` (a Job makes an authority, which stays), `certManager`, `secret`, or `off` (whoever reaches the port is then a node).
    source: generated
    # With `secret`: a Secret with `ca.crt`, `tls.crt` and `tls.key`, for the pods' DNS names (`*.NAME-nodes.NAMESPACE.svc.DOMAIN`). Its authority must issue nothing but nodes' certificates.
    secretName: ""
    # With `certManager`: the issuer, a private authority, as `{name: …, kind: …}`. Empty: one is made by cert-manager.
    issuerRef: {}
    # With `certManager`: more fields of the Certificate, such as `commonName`, `duration` or `subject`.
    certificate: {}
  # What clients see at listeners of type `tls` and `wss`.
  listeners:
    # As above, without `off`. A generated authority is in the Secret `NAME-listeners` under `ca.crt`, for clients to trust.
    source: generated
    # With `secret`: a Secret with `tls.crt` and `tls.key`.
    secretName: ""
    # With `certManager`: the issuer, as `{name: …, kind: …}`.
    issuerRef: {}
    # With `certManager`: more fields of the Certificate.
    certificate: {}
    # The names under which clients reach the listeners. The Services' own names are added, but not if you name an issuer: it may refuse names that only this Kubernetes cluster knows. It is only asked for them if this is empty.
    dnsNames: []
  clients:
    # A Secret whose `ca.crt` is the authority of the certificates that clients show. Ask for them by `listeners.NAME.tls.client_auth`.
    secretName: ""

http:
  # The port of health, metrics, REST and the event stream.
  port: 8080
  token:
    # Whether HTTP asks for a token (`Authorization: Bearer`), but for health. If not, whoever reaches it may change everything.
    enabled: true
    # A Secret that holds the tokens. Empty: a Job makes one, which stays.
    secretName: ""
    # The administrator's key in that Secret.
    key: token
    # The key of who may look and change nothing. Empty: `viewer` in the Secret that is made, none in one of your own.
    viewerKey: ""
    # The key for `/metrics` alone, which Prometheus shows. Empty: `metrics` in the Secret that is made; with one of your own Prometheus shows the administrator's.
    metricsKey: ""

deviceHttp:
  # Whether devices of Alibaba Cloud's IoT platform can authenticate over HTTPS and fetch firmware, with the certificate of the listeners. Their listener is one with `dialect: alibaba`; `config.device_http.url` is where they reach this.
  enabled: false
  # The port of it.
  port: 8443
  # The type of its Service, which is named after the release with `-devices`.
  serviceType: ClusterIP

ingress:
  # Whether an Ingress leads to HTTP, or to listeners of type `ws`.
  enabled: false
  className: ""
  annotations: {}
  # The host name.
  host: rollcall.example.com
  # Paths, and where they lead: `http`, or a listener's name.
  paths:
    - { path: /, to: http }
  # A Secret with the host's certificate.
  tlsSecretName: ""

gateway:
  # Whether an HTTPRoute of the Gateway API leads there.
  enabled: false
  # The Gateways, as `[{name: …, namespace: …}]`.
  parentRefs: []
  hostnames: []
  # As those of `ingress`.
  paths:
    - { path: /, to: http }

persistence:
  # Whether nodes keep their state on volumes of their own. Without, a restarted pod joins as a new node, and the loss of most pods at once is the loss of everything.
  enabled: true
  # The size of each volume.
  size: 10Gi
  # The storage class; empty: the default one; `-`: none (`storageClassName: ""`). A disk that syncs quickly makes quick acknowledgements.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  annotations: {}

# CPU and memory: see [sizes](#sizes). With a limit of memory, `config.inbox.memory` is a quarter of it, and at most 256 MiB, if you do not set it.
resources:
  requests: { cpu: 50m, memory: 128Mi }

# How long a new pod must have been ready before the next is restarted.
minReadySeconds: 10
# How long a pod still takes new connections after its end has been decided, until no load balancer sends it any.
preStopSeconds: 5
probes:
  # Until it has answered once, nothing else is asked.
  startup: { periodSeconds: 1, failureThreshold: 120 }
  # Whether the node may serve: it has joined, caught up, and reaches the majority.
  readiness: { periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 2 }
  # Whether the process answers at all. Never whether it reaches others: a restart would not help.
  liveness: { periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }

podDisruptionBudget:
  # Whether voluntary evictions leave a majority of every group.
  enabled: true
  # How many pods they may take at once. Empty: as many as that allows.
  maxUnavailable: null

# How pods are spread: `ScheduleAnyway` if possible, `DoNotSchedule` without exception, empty: not at all.
spread:
  # Over zones.
  zones: ScheduleAnyway
  # Over Kubernetes nodes.
  hosts: ScheduleAnyway
# Constraints of your own, in place of `spread`.
topologySpreadConstraints: []

scaleDown:
  # Whether nodes leave the cluster before their pods go: a hook that runs before upgrades.
  enabled: true
  # How long that may take. Helm itself waits for 5 minutes: for more, give it a longer `--timeout` too.
  timeoutSeconds: 240

backup:
  # Whether a CronJob writes backups of the whole cluster.
  enabled: false
  schedule: "0 3 * * *"
  # The time zone of the schedule, such as `Europe/Berlin`. Empty: that of the Kubernetes cluster.
  timeZone: ""
  # How many backups stay. Older ones are deleted.
  keep: 7
  # How long one may take.
  timeoutSeconds: 3600
  volume:
    # A claim for the backups. Empty: one is made, and stays when the release goes.
    existingClaim: ""
    # The size of the one that is made.
    size: 10Gi
    # As that of `persistence`.
    storageClass: ""
  s3:
    # Where backups go in object storage, such as `s3://BUCKET/PATH/`. Empty: to the volume.
    url: ""
    # A Secret with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. Empty: the job uses the role of its service account (IRSA or Pod Identity).
    secretName: ""
    # An existing service account for the job, so that only backups get that role. Empty: that of the nodes.
    serviceAccountName: ""
    region: ""
    # The address of a storage that is not Amazon's, such as `https://minio.example.com`.
    endpoint: ""

networkPolicy:
  # Whether the port between nodes is closed to all but this release's pods.
  enabled: true
  # Who may use HTTP, as peers of a NetworkPolicy; empty: everybody.
  httpFrom: []
  # Who may use the listeners; empty: everybody.
  mqttFrom: []
  egress:
    # Whether nodes may only reach each other, DNS, and what follows.
    enabled: false
    # More rules, as of a NetworkPolicy: for sinks, and for servers that check tokens or certificates.
    rules: []

metrics:
  serviceMonitor:
    # Whether the Prometheus operator is told to scrape all pods.
    enabled: false
    interval: 15s
    # How long a scrape may take; empty: what Prometheus has set, at most `interval`.
    scrapeTimeout: ""
    # Changes to the labels of all series of a pod. With these, alerts and dashboards name a pod instead of its address. Keep `namespace` and `job`, by which alerts tell clusters apart.
    relabelings:
      - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
    # Changes to single metrics, or which of them are dropped.
    metricRelabelings: []
    # Labels by which that Prometheus chooses.
    labels: {}
    annotations: {}
  rules:
    # Whether the alerts are installed as a PrometheusRule. With `serviceMonitor`, Prometheus also notices if it never finds this cluster.
    enabled: false
    # Where people on call open the runbooks: the links of the alerts begin with it. Every node serves them at `/docs/runbooks`. Empty: there, at `config.http.url`, or at `http://127.0.0.1:8080` after `kubectl port-forward`.
    runbookUrl: ""
    labels: {}
    annotations: {}
  alertmanagerConfig:
    # Whether the operator's Alertmanager holds back alerts that only follow from others.
    enabled: false
    # Labels by which that Alertmanager chooses.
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
  # Its name, or that of one that is there. Empty: that of the release, or `default` if none is made.
  name: ""
  annotations: {}

# Pods that run once: before an install or an upgrade, for `helm test`, and for backups.
jobs:
  # A service account that may do what `templates/jobs.yaml` says. Empty: one is made for the time of the upgrade.
  serviceAccountName: ""
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 256Mi }
  # Such as `sidecar.istio.io/inject: "false"`: with a sidecar, a Job never ends.
  podLabels: {}
  podAnnotations: {}

# More environment variables of the container. They take precedence over `config`: `ROLLCALL__ACCESS__JWT__SECRET` is `access.jwt.secret`.
extraEnv: []
# ConfigMaps and Secrets with such variables, as `[{secretRef: {name: …}}]`.
extraEnvFrom: []
# More volumes of the pod.
extraVolumes: []
# Where the container has them.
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
# Of the pod. The image's user is 10001.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
# Of the container.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
