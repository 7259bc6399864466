# Five nodes, Secrets that are there, and clients with certificates; everything about pods is set.
replicaCount: 5
initialMembers: 5
image: { repository: registry.example.com/mqtt/rollcall, tag: 1.2.3, pullPolicy: Always }
imagePullSecrets: [{ name: pull }]
config:
  cluster: { name: fleet, replicas: 5, lease: 8s }
  inbox: { max_messages: 1000000, max_memory: 1GiB }
  limits: { max_connections: 500000 }
  access: { anonymous: false }
  drain: { timeout: 2m }
accessFiles:
  users: { secretName: mqtt-users, key: passwd }
  acl: { configMapName: mqtt-acl }
listeners:
  tcp: { enabled: false }
  ws: { enabled: false }
  tls: { tls: { client_auth: required } }
services:
  mqtt: { type: NodePort, ports: { wss: 443 }, nodePorts: { tls: 30883 } }
tls:
  nodes: { source: secret, secretName: nodes }
  listeners: { source: secret, secretName: listeners }
  clients: { secretName: device-authority }
http: { port: 9000, token: { secretName: operators, key: http, viewerKey: look } }
persistence: { size: 100Gi, storageClass: fast, annotations: { example.com/backup: "no" } }
resources: { requests: { cpu: 4, memory: 8Gi }, limits: { memory: 8Gi } }
spread: { zones: DoNotSchedule, hosts: DoNotSchedule }
extraEnv: [{ name: RUST_LOG, value: debug }]
extraVolumes: [{ name: more, emptyDir: {} }]
extraVolumeMounts: [{ name: more, mountPath: /more }]
podAnnotations: { example.com/team: devices }
podLabels: { team: devices }
nodeSelector: { disk: fast }
tolerations: [{ key: mqtt, operator: Exists, effect: NoSchedule }]
affinity: { nodeAffinity: { preferredDuringSchedulingIgnoredDuringExecution: [] } }
priorityClassName: important
