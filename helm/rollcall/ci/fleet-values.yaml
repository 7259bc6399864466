# Half a million devices that sign in with keys and tokens. A node with its share of them takes minutes to drain. Backups go to a
# bucket. Secrets stand in the values, as they come out of SOPS or Vault.
replicaCount: 5
initialMembers: 5
config:
  bridges:
    plant: { url: "mqtt://127.0.0.1:1", topics: ["alarms/# out 1"], username: fleet, password: of the other broker }
  limits: { max_connections: 500000, max_connections_per_node: 200000 }
  node: { secrets_key: 0123456789abcdef0123456789abcdef }
  access:
    anonymous: false
    jwt: { secret: a-secret-that-nobody-guesses, issuer: https://login.example.com }
    sas: { key: aGlkZGVuIGtleSBvZiBhbGwgZGV2aWNlcw== }
    database:
      url: postgres://mqtt@db.example.com/fleet
      password: a-database-secret
      password_query: SELECT password_hash FROM mqtt_user WHERE username = ${username}
    http: { url: "https://login.example.com/mqtt", token: another-secret }
resources: { requests: { cpu: 2, memory: 4Gi }, limits: { memory: 4Gi } }
serviceAccount: { annotations: { eks.amazonaws.com/role-arn: "arn:aws:iam::123456789012:role/mqtt" } }
backup:
  enabled: true
  keep: 30
  s3: { url: "s3://backups/mqtt/", secretName: bucket, region: eu-central-1, endpoint: "https://s3.example.com" }
