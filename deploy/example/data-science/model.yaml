# An embedding model that scales with its CPU use; see docs/workloads/model-serving.md.
apiVersion: apps/v1
kind: Deployment
metadata: {name: embed}
spec:
  selector: {matchLabels: {app: embed}}
  template:
    metadata: {labels: {app: embed}}
    spec:
      containers:
      - name: embed
        image: example/embed:1
        resources:
          requests: {cpu: 100m, memory: 256Mi}
          limits: {memory: 1Gi}
        # The server listens once it has loaded the model.
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
        # A deleted pod serves until the ingress has stopped routing to it.
        lifecycle: {preStop: {sleep: {seconds: 5}}}
---
apiVersion: v1
kind: Service
metadata: {name: embed}
spec:
  selector: {app: embed}
  ports: [{port: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: embed}
spec:
  rules:
  - http:
      paths:
      - {path: /embed, pathType: Exact, backend: {service: {name: embed, port: {number: 8080}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: embed}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: embed}
  maxReplicas: 3
  metrics:
  - type: Resource
    resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}
  behavior: {scaleDown: {stabilizationWindowSeconds: 30}}
