# Runs a notebook from the volume of notebook.yaml, and writes report.html beside it.
apiVersion: batch/v1
kind: Job
metadata: {name: report}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      securityContext: {runAsUser: 1000, runAsGroup: 100, fsGroup: 100}
      containers:
      - name: nbconvert
        image: quay.io/jupyter/scipy-notebook:2025-03-14
        args: [jupyter, nbconvert, --execute, --to=html, --output=report, primes.ipynb]
        workingDir: /home/jovyan/work
        env: [{name: LIMIT, value: "100000"}]
        resources:
          requests: {cpu: 500m, memory: 512Mi}
          limits: {memory: 4Gi}
        volumeMounts: [{name: work, mountPath: /home/jovyan/work}]
      volumes: [{name: work, persistentVolumeClaim: {claimName: work}}]
