# Runs train.py, from the ConfigMap `train`, on two nodes; see docs/workloads/queues.md.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: train-
  labels: {kueue.x-k8s.io/queue-name: default}
spec:
  completionMode: Indexed
  completions: 2
  parallelism: 2
  backoffLimit: 0
  template:
    metadata: {labels: {app: train}}
    spec:
      restartPolicy: Never
      # With the headless Service `train`, each pod gets the DNS name JOB-INDEX.train.
      subdomain: train
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector: {}
            matchLabelKeys: [batch.kubernetes.io/job-name]
      containers:
      - name: train
        image: docker.io/pytorch/pytorch:2.13.0-cuda13.0-cudnn9-runtime
        command: [python, /code/train.py]
        env:
        - {name: JOB, valueFrom: {fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/job-name']"}}}
        - {name: RANK, valueFrom: {fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/job-completion-index']"}}}
        - {name: WORLD_SIZE, value: "2"}
        - {name: MASTER_ADDR, value: $(JOB)-0.train}
        - {name: MASTER_PORT, value: "29500"}
        resources:
          requests: {cpu: 100m, memory: 512Mi}
          limits: {memory: 2Gi}
        volumeMounts: [{name: code, mountPath: /code}]
      volumes: [{name: code, configMap: {name: train}}]
