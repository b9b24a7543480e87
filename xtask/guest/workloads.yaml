# Pods for what needs a real host's kernel. They share their node with the NFS server.
apiVersion: v1
kind: PersistentVolume
metadata: {name: export}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteMany]
  mountOptions: [nfsvers=4.1]
  nfs: {server: 192.168.77.11, path: /srv/export}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: export}
spec: {storageClassName: '', accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: nfs}
spec:
  nodeName: guest1
  containers:
  - name: main
    image: example/web:1
    volumeMounts: [{name: claim, mountPath: /claim}, {name: inline, mountPath: /inline}]
  volumes:
  - {name: claim, persistentVolumeClaim: {claimName: export}}
  - {name: inline, nfs: {server: 192.168.77.11, path: /srv/export, readOnly: true}}
---
apiVersion: v1
kind: Pod
metadata: {name: limited}
spec:
  nodeName: guest1
  containers:
  - name: main
    image: example/web:1
    resources: {limits: {cpu: 500m, memory: 64Mi}}
    volumeMounts: [{name: scratch, mountPath: /scratch}]
  volumes: [{name: scratch, emptyDir: {sizeLimit: 1Mi}}]
