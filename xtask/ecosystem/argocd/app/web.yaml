apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  # No old pod is left to respond to the hook.
  strategy: {type: Recreate}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: example/argocd:1
        command: [sh, -c, echo hello >index.html && exec httpd -f -p 8080]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: smoke-test
  annotations: {argocd.argoproj.io/hook: PostSync}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: curl
        image: example/argocd:1
        # A pod is ready before the proxies route to it.
        command: [curl, -fs, --max-time, "5", --retry, "7", --retry-all-errors, "http://web/"]
