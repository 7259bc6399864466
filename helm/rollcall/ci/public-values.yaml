# Devices come through load balancers that speak the PROXY protocol; certificates are from cert-manager.
fullnameOverride: fleet
advertisedAddress: $(POD_NAME).mqtt.example.com:8883
listeners:
  tls:
    proxy_protocol: v2
    trusted_proxies: [10.0.0.0/8]
    max_packet_size: 64KiB
services:
  devices:
    type: LoadBalancer
    listeners: [tls, wss]
    annotations: { example.com/balancer: internet }
    externalTrafficPolicy: Local
    loadBalancerSourceRanges: [192.0.2.0/24]
  node:
    type: NodePort
    listeners: [tls]
    eachPod: true
tls:
  nodes: { source: certManager }
  listeners:
    source: certManager
    issuerRef: { name: public, kind: ClusterIssuer }
    dnsNames: [mqtt.example.com, "*.mqtt.example.com"]
gateway:
  enabled: true
  parentRefs: [{ name: web, namespace: gateways }]
  hostnames: [mqtt.example.com]
  paths:
    - { path: /mqtt, to: ws }
