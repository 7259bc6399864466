apiVersion: v2
name: rollcall
description: A clustered MQTT broker that always knows who is connected.
type: application
version: 0.4.0
appVersion: 0.4.0
# The wait before a pod's end is a `sleep` action, which is there from 1.30 on.
kubeVersion: ">=1.30.0-0"
keywords: [mqtt, broker, iot, messaging]
