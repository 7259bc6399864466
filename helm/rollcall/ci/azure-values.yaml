# AKS: encrypted backups go to Blob Storage, with a workload identity. Renovate pins the image, and the zone is given.
image: { tag: "0.4.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef" }
extraEnv: [{ name: ROLLCALL__NODE__ZONE, value: westeurope-1 }]
backup:
  enabled: true
  encryptTo: [age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p]
  s3: { url: "az://backups/mqtt/", serviceAccountName: backups }
  podLabels: { azure.workload.identity/use: "true" }
  extraEnv: [{ name: AZURE_STORAGE_ACCOUNT_NAME, value: example }]
