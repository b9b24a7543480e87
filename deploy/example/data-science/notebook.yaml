# JupyterLab for one user; see docs/workloads/data-science.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: work}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Gi}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: notebook}
spec:
  selector: {matchLabels: {app: notebook}}
  template:
    metadata: {labels: {app: notebook}}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 100, fsGroup: 100}
      containers:
      - name: jupyter
        image: quay.io/jupyter/scipy-notebook:2025-03-14
        args: [jupyter, lab, --ip=0.0.0.0, --no-browser]
        workingDir: /home/jovyan/work
        envFrom: [{secretRef: {name: notebook}}]
        resources:
          requests: {cpu: 250m, memory: 512Mi}
          limits: {memory: 4Gi}
        readinessProbe: {httpGet: {port: 8888, path: /api}, periodSeconds: 3, timeoutSeconds: 10}
        volumeMounts: [{name: work, mountPath: /home/jovyan/work}]
      volumes: [{name: work, persistentVolumeClaim: {claimName: work}}]
