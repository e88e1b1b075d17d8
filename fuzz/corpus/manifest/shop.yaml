# A web front behind an Ingress, and PostgreSQL on a claim. The test pods-shop runs it. The programs are those of the node.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: front, namespace: shop}
---
apiVersion: v1
kind: Secret
metadata: {name: login, namespace: shop}
stringData: {PGPASSWORD: sesame, PGUSER: postgres}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: scripts, namespace: shop}
data:
  db: |
    #!/bin/sh -e
    PATH=$PATH:$(echo /usr/lib/postgresql/*/bin) as='/usr/bin/setpriv --reuid 999 --regid 999 --clear-groups'
    chown -R 999:999 /data
    chmod 700 /data
    if [ ! -e /data/PG_VERSION ]; then
        echo "$PGPASSWORD" >/tmp/password
        $as initdb --locale=C --wal-segsize=1 --auth=scram-sha-256 --pwfile=/tmp/password /data
        echo 'host all all all scram-sha-256' >>/data/pg_hba.conf
        echo 'create table orders (id int)' | $as postgres --single -D /data
    fi
    exec $as postgres -D /data -h '*' -k /tmp -c shared_buffers=16MB
  orders: |
    #!/bin/sh
    case $QUERY_STRING in
    '' | *[!0-9]*) query='select id from orders' ;;
    *) query="insert into orders values ($QUERY_STRING)" ;;
    esac
    printf 'Content-Type: text/plain\r\n\r\n'
    /usr/lib/postgresql/*/bin/psql -h db.shop.svc.cluster.local -Atc "$query" 2>&1
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db, namespace: shop}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - name: db
        image: base
        command: [/scripts/db]
        envFrom: [{secretRef: {name: login}}]
        volumeMounts:
        - {name: usr, mountPath: /usr, readOnly: true}
        - {name: scripts, mountPath: /scripts}
        - {name: data, mountPath: /data}
      volumes:
      - {name: usr, hostPath: {path: /usr}}
      - {name: scripts, configMap: {name: scripts, defaultMode: 0755}}
      - {name: data, persistentVolumeClaim: {claimName: data}}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec:
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: front, namespace: shop}
spec:
  selector: {matchLabels: {app: front}}
  template:
    metadata: {labels: {app: front}}
    spec:
      serviceAccountName: front
      initContainers:
      - name: wait
        image: base
        command: [sh, -c, 'until nc db 5432 -e true; do sleep 3; done']
      containers:
      - name: web
        image: base
        command: [sh, -c, 'trap exit INT; busybox httpd -f -p 8080 -h /www & wait']
        envFrom: [{secretRef: {name: login}}]
        volumeMounts:
        - {name: usr, mountPath: /usr, readOnly: true}
        - {name: scripts, mountPath: /www/cgi-bin}
      volumes:
      - {name: usr, hostPath: {path: /usr}}
      - {name: scripts, configMap: {name: scripts, defaultMode: 0755}}
---
apiVersion: v1
kind: Service
metadata: {name: front, namespace: shop}
spec:
  selector: {app: front}
  ports: [{name: web, port: 80, targetPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: entrance, namespace: shop}
spec:
  rules:
  - host: shop.example
    http:
      paths:
      - {path: /cgi-bin/orders, pathType: Prefix, backend: {service: {name: front, port: {name: web}}}}
