apiVersion: v2
name: cairn
description: Replicated block storage from the local disks of the nodes
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.30.0-0"
keywords: [storage, csi, block, replicated]
