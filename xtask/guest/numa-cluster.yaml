apiVersion: wladm/v1
kind: ClusterConfig
extraFlags:
  controller-manager: [--node-monitor-grace-period=300s]
  kubelet: [--config-dir=/etc/kubelet.conf.d]
