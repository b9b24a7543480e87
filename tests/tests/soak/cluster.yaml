apiVersion: wladm/v1
kind: ClusterConfig
taintControlPlanes: true
extraFlags:
  # Events and the store's history must reach their steady size in the first half of a run.
  apiserver: [--event-ttl=4m, --etcd-compaction-interval=1m]
