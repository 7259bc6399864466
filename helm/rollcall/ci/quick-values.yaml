# The life of pods in seconds instead of minutes, for the test that runs them.
replicaCount: 3
minReadySeconds: 1
preStopSeconds: 1
probes:
  readiness: { periodSeconds: 1, failureThreshold: 1 }
config:
  node: { reload_interval: 1s }
  drain: { timeout: 10s }
  cluster: { shards: 2 }
  inbox: { max_messages: 100000 }
  access: { anonymous: true }
listeners:
  ws: { enabled: false }
  wss: { enabled: false }
