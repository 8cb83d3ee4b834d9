apiVersion: v2
name: switchboard
description: One cell of Switchboard, with store nodes in three zones and gateways
version: 0.9.0
appVersion: 0.9.0
# Node ids come from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
