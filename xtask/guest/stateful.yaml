# A pod on a local volume that returns after a shutdown.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: stateful}
spec:
  selector: {matchLabels: {app: stateful}}
  template:
    metadata: {labels: {app: stateful}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: main, image: 'example/web:1', command: [sleep, '1000000'], volumeMounts: [{name: data, mountPath: /data}]}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: windlass-sized, accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
