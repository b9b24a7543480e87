# Scrapes a control plane at 192.0.2.10 and a worker at 192.0.2.11, with the job labels that the rules and dashboards
# of kube-prometheus expect. `token` and `ca.crt` are beside this file. See docs/operate/monitoring.md.
global:
  scrape_interval: 30s
scrape_configs:
- job_name: apiserver
  scheme: https
  authorization: &token {credentials_file: token}
  tls_config: &tls {ca_file: ca.crt}
  static_configs: [{targets: ["192.0.2.10:6443"]}]
- job_name: kube-scheduler
  scheme: https
  authorization: *token
  tls_config: *tls
  static_configs: [{targets: ["192.0.2.10:10259"]}]
- job_name: kube-controller-manager
  scheme: https
  authorization: *token
  tls_config: *tls
  static_configs: [{targets: ["192.0.2.10:10257"]}]
- job_name: kubelet
  scheme: https
  authorization: *token
  tls_config: *tls
  honor_labels: true
  static_configs:
  - {targets: &kubelets ["192.0.2.10:10250", "192.0.2.11:10250"], labels: {metrics_path: /metrics}}
  - {targets: *kubelets, labels: {metrics_path: /metrics/cadvisor}}
  - {targets: *kubelets, labels: {metrics_path: /metrics/probes}}
  relabel_configs:
  - {source_labels: [metrics_path], target_label: __metrics_path__}
# These two need the extraFlags of the guide.
- job_name: kube-etcd
  static_configs: [{targets: ["192.0.2.10:2381"]}]
- job_name: kube-proxy
  static_configs: [{targets: ["192.0.2.10:10249", "192.0.2.11:10249"]}]
