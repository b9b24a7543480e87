# Argo CD's three servers, Redis and a Git server in one pod. The CLI's binary contains the servers.
apiVersion: v1
kind: ServiceAccount
metadata: {name: argocd}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: argocd}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: argocd, namespace: default}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: argocd-cm, labels: {app.kubernetes.io/part-of: argocd}}
---
apiVersion: v1
kind: Secret
metadata: {name: argocd-secret, labels: {app.kubernetes.io/part-of: argocd}}
---
apiVersion: v1
kind: Service
metadata: {name: argocd}
spec:
  type: LoadBalancer
  selector: {app: argocd}
  ports: [{name: api, port: 8080}, {name: git, port: 9418}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: argocd}
spec:
  selector: {matchLabels: {app: argocd}}
  template:
    metadata: {labels: {app: argocd}}
    spec:
      serviceAccountName: argocd
      containers:
      - name: git
        image: example/argocd:1
        command: [sh, -c, git init --bare -b main app && exec git daemon --base-path=/tmp --export-all --enable=receive-pack]
        readinessProbe: {tcpSocket: {port: 9418}, periodSeconds: 2}
      - name: redis
        image: example/argocd:1
        command: [redis-server, --save, ""]
        readinessProbe: {tcpSocket: {port: 6379}, periodSeconds: 2}
      - name: repo-server
        image: example/argocd:1
        command: [argocd, --redis=localhost:6379]
        env: [{name: ARGOCD_BINARY_NAME, value: argocd-repo-server}]
        readinessProbe: {tcpSocket: {port: 8081}, periodSeconds: 2}
      - name: server
        image: example/argocd:1
        command: [argocd, --redis=localhost:6379, --repo-server=localhost:8081, --insecure]
        env: [{name: ARGOCD_BINARY_NAME, value: argocd-server}]
        readinessProbe: {httpGet: {port: 8080, path: /healthz}, periodSeconds: 2, timeoutSeconds: 30}
      - name: controller
        image: example/argocd:1
        command: [argocd, --redis=localhost:6379, --repo-server=localhost:8081]
        env: [{name: ARGOCD_BINARY_NAME, value: argocd-application-controller}]
        readinessProbe: {tcpSocket: {port: 8082}, periodSeconds: 2}
