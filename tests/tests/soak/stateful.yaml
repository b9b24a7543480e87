# A pod that responds with the UIDs of all pods that have used its volume, and a custom resource.
apiVersion: apps/v1
kind: StatefulSet
metadata: {namespace: SITE, name: data}
spec:
  selector: {matchLabels: {app: data}}
  template:
    metadata: {labels: {app: data}}
    spec:
      containers:
      - name: data
        image: busybox:1
        command: [sh, -c, "trap exit TERM; echo $POD >>/data/index.html; sync /data/index.html /data; httpd -f -h /data & wait"]
        env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: CLASS, accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
---
apiVersion: v1
kind: Service
metadata: {namespace: SITE, name: data}
spec: {type: LoadBalancer, selector: {app: data}, ports: [{port: 80}]}
---
apiVersion: SITE.example.com/v1
kind: Widget
metadata: {namespace: SITE, name: widget}
spec: {site: SITE}
