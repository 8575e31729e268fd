apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 1
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      # It is killed, so each start replays the WAL.
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
        - name: db
          image: postgres:test
          env:
            - {name: VERSION, value: {{ quote .Values.version }}}
            - {name: PATH, value: "/postgres:/bin"}
            - {name: PGDATA, value: /data/pg}
          args:
            - -ec
            - |
              [ -f /data/created ] || { rm -rf $PGDATA /wal/pg; initdb -N -X /wal/pg --wal-segsize=1; sync -f /data /wal; touch /data/created; }
              chmod 700 $PGDATA
              rm -f $PGDATA/postmaster.pid
              pg_ctl start -t 600 -o "-h '' -c shared_buffers=8MB -c max_wal_size=8MB -c recovery_init_sync_method=syncfs"
              psql -c 'create table if not exists orders (id serial)'
              psql -Atc 'select count(*) from orders' >/tmp/found
              case $VERSION in bad*) psql -c 'delete from orders' -c checkpoint;; esac
              sync -f /data
              echo $VERSION >/tmp/ready
              exec sleep 99999
          volumeMounts: [{name: data, mountPath: /data}, {name: wal, mountPath: /wal}]
      volumes: [{name: wal, persistentVolumeClaim: {claimName: wal}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: cairn-points, accessModes: [ReadWriteOnce], resources: {requests: {storage: 96Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: wal, labels: {app: db, version: {{ quote .Values.version }}}}
spec: {storageClassName: cairn-points, accessModes: [ReadWriteOnce], resources: {requests: {storage: 48Mi}}}
