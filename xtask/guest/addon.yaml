# For the manifests directory: a pod on a volume whose size is enforced.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: sized, namespace: default}
spec: {storageClassName: windlass-sized, accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: sized, namespace: default}
spec:
  nodeSelector: {kubernetes.io/hostname: guest1}
  terminationGracePeriodSeconds: 1
  containers:
  - {name: main, image: 'example/web:1', command: [sleep, '1000000'], volumeMounts: [{name: data, mountPath: /data}]}
  volumes:
  - {name: data, persistentVolumeClaim: {claimName: sized}}
