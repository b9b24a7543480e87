# A database that appends a row to its volume for each request. It responds with its name and node once the row is on disk.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      containers:
      - name: database
        image: busybox:1
        imagePullPolicy: Never
        resources: {requests: {memory: MEMORY}}
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        command:
        - sh
        - -ec
        - |
          mkdir -p /www/cgi-bin
          ln -sf /data/rows /www/rows
          cat >/www/cgi-bin/append <<'END'
          #!/bin/sh -e
          echo "$QUERY_STRING" >>/data/rows
          sync /data/rows /data
          printf 'Content-Type: text/plain\r\n\r\nNAME %s' "$NODE"
          END
          chmod +x /www/cgi-bin/append
          trap exit TERM
          httpd -f -h /www & wait
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data, annotations: {ANNOTATIONS}}
    spec: {storageClassName: CLASS, accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: NAME}
spec: {type: NodePort, selector: {app: NAME}, ports: [{port: 80, nodePort: PORT}]}
