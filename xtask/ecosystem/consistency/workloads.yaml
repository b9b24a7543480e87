# The recipes of docs/operate/volume-backup.md and docs/reference/volume-backups.md.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres-stop}
spec:
  selector: {matchLabels: {app: postgres-stop}}
  template:
    metadata: {labels: {app: postgres-stop}}
    spec:
      containers:
      - name: postgres
        image: example/debian:1
        env: [{name: PGDATA, value: /data/postgres}]
        command: [sh, /scenario/postgres.sh]
        # The official image has STOPSIGNAL SIGINT instead. After SIGTERM, PostgreSQL waits for its clients.
        lifecycle: {preStop: {exec: {command: [sh, -c, kill -INT 1]}}}
        readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata:
      name: data
      annotations:
        local.windlass.dev/backup: stop-pods
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres-freeze}
spec:
  selector: {matchLabels: {app: postgres-freeze}}
  template:
    metadata:
      labels: {app: postgres-freeze}
      annotations:
        pre.hook.backup.velero.io/command: '["sh", "-c", "kill -STOP -1 && sleep 1"]'
        post.hook.backup.velero.io/command: '["sh", "-c", "kill -CONT -1"]'
    spec:
      shareProcessNamespace: true
      containers:
      - name: postgres
        image: example/debian:1
        env: [{name: PGDATA, value: /data/postgres}]
        command: [sh, /scenario/postgres.sh]
        readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: sqlite-freeze}
spec:
  selector: {matchLabels: {app: sqlite-freeze}}
  template:
    metadata:
      labels: {app: sqlite-freeze}
      annotations:
        pre.hook.backup.velero.io/command: '["sh", "-c", "kill -STOP -1 && sleep 1"]'
        post.hook.backup.velero.io/command: '["sh", "-c", "kill -CONT -1"]'
    spec:
      shareProcessNamespace: true
      containers:
      - name: app
        image: example/debian:1
        command: [python3, /scenario/ledger.py, write, /data/app.db]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: windlass-sized, accessModes: [ReadWriteOnce], resources: {requests: {storage: 128Mi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: sqlite-dump}
spec:
  selector: {matchLabels: {app: sqlite-dump}}
  template:
    metadata:
      labels: {app: sqlite-dump}
      annotations:
        pre.hook.backup.velero.io/command: >-
          ["sh", "-ec", "rm -f /dump/new.db*; sqlite3 -cmd '.timeout 5000' /data/app.db \"VACUUM INTO '/dump/new.db'\"; mv /dump/new.db /dump/app.db"]
        pre.hook.backup.velero.io/timeout: 5m
    spec:
      containers:
      - name: app
        image: example/debian:1
        command: [python3, /scenario/ledger.py, write, /data/app.db]
        volumeMounts: [{name: data, mountPath: /data}, {name: dump, mountPath: /dump}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 128Mi}}}
  - metadata: {name: dump}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 128Mi}}}
