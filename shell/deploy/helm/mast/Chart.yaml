apiVersion: v2
name: mast
description: A multi-tenant MQTT 5 broker, standalone or as a cluster
type: application
version: 0.1.5
appVersion: "0.1.5"
# The image has no shell, so the preStop delay needs the native sleep action.
kubeVersion: ">=1.30.0-0"
keywords: [mqtt, broker, nats]
annotations:
  licenses: Apache-2.0
