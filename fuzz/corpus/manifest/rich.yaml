# Most of what a manifest can say. The test pods-fields runs it.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data:
  COLOUR: blue
  SHAPE: round
  start: |
    #!/bin/sh
    echo prepared >/scratch/init
---
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: sesame}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: rich}
spec:
  selector:
    matchExpressions: [{key: app, operator: In, values: [rich]}]
  template:
    metadata:
      labels: {app: rich}
    spec:
      nodeSelector: {kubernetes.io/hostname: n2}
      securityContext: {runAsUser: 1234, runAsNonRoot: true, fsGroup: 77}
      initContainers:
      - name: first
        image: myapp
        command: [/settings/start]
        volumeMounts: &mounts
        - {name: settings, mountPath: /settings}
        - {name: settings, mountPath: /etc/shape, subPath: SHAPE}
        - {name: login, mountPath: /login}
        - {name: scratch, mountPath: /scratch}
        - {name: host, mountPath: /host, readOnly: true}
      containers:
      - name: web
        image: myapp
        args: ["\na\n", $(MY_COLOUR)]
        ports: [{name: web, containerPort: 8080}]
        envFrom: [{prefix: MY_, configMapRef: {name: settings}}]
        env:
        - {name: MY_COLOUR, value: "dark $(MY_COLOUR)"}
        - {name: ODD, value: "%n ${HOME} `id` \"'\\\n---\né\u0085"}
        - {name: LINES, value: "  a\nb"}
        - {name: WORD, value: "yes"}
        - {name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}
        - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        resources:
          limits: {cpu: 0.5, memory: 0.125Gi}
        startupProbe:
          exec: {command: [test, -e, /scratch/init]}
          timeoutSeconds: 60
        readinessProbe:
          httpGet: {path: /unless/host/unready, port: web}
          periodSeconds: 1
          timeoutSeconds: 20
        livenessProbe:
          httpGet: {path: /unless/scratch/dead, port: 8080}
          periodSeconds: 1
          timeoutSeconds: 20
        lifecycle:
          preStop:
            exec: {command: [rm, -f, /scratch/dead]}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
        volumeMounts: *mounts
      volumes:
      - {name: settings, configMap: {name: settings, defaultMode: 0755}}
      - {name: login, secret: {secretName: login, defaultMode: 0400}}
      - {name: scratch, emptyDir: {}}
      - {name: host, hostPath: {path: /srv/rich, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: Service
metadata:
  name: rich
  annotations: {unum.io/balance: least-connections}
spec:
  type: NodePort
  selector: {app: rich}
  ports: [{port: 81, targetPort: web, nodePort: 30081}]
