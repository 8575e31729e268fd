# For nodes with 2 to 4 GiB of memory and disks of up to 250 GB each: `helm install -f values-small.yaml`.
cluster:
  spec:
    resources:
      requests: {cpu: 100m, memory: 256Mi}
    engine:
      bufferMiB: 16
csi:
  # Its successor starts when its node fails. Failover does not wait for it.
  controller:
    replicas: 1
