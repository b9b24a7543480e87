apiVersion: v1
kind: ServiceAccount
metadata: {name: hub}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: hub}
rules:
- {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [get, list, watch, create, delete]}
- {apiGroups: [""], resources: [events], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: hub}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: hub}
subjects: [{kind: ServiceAccount, name: hub}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: hub}
spec:
  selector: {matchLabels: {app: hub}}
  template:
    metadata: {labels: {app: hub}}
    spec:
      serviceAccountName: hub
      containers:
      - name: hub
        image: example/jupyter:1
        command: [jupyterhub, --config=/scenario/jupyterhub_config.py]
        envFrom: [{secretRef: {name: hub}}]
        readinessProbe: {httpGet: {port: 8081, path: /hub/health}, periodSeconds: 2, timeoutSeconds: 30}
---
apiVersion: v1
kind: Service
metadata: {name: hub}
spec:
  selector: {app: hub}
  # The hub connects to this Service while it starts.
  publishNotReadyAddresses: true
  ports: [{name: proxy, port: 8000}, {name: api, port: 8081}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: hub}
spec:
  rules:
  - http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: hub, port: {name: proxy}}}}
