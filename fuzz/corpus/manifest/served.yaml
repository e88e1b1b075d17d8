# web.yaml with all that a server of Kubernetes fills in.
apiVersion: v1
items:
- apiVersion: apps/v1
  kind: Deployment
  metadata:
    annotations:
      deployment.kubernetes.io/revision: "1"
      kubectl.kubernetes.io/last-applied-configuration: |
        {"apiVersion":"apps/v1","kind":"Deployment"}
    creationTimestamp: "2026-01-01T00:00:00Z"
    generation: 1
    managedFields:
    - fieldsV1: {"f:spec": {.: {}}}
    name: distributed-app
    namespace: default
    resourceVersion: "812"
    uid: 0e6e4f3c-0000-4000-8000-000000000000
  spec:
    progressDeadlineSeconds: 600
    replicas: 5
    revisionHistoryLimit: 10
    selector:
      matchLabels: &labels
        app: distributed-app
    strategy:
      rollingUpdate: {maxSurge: 25%, maxUnavailable: 25%}
      type: RollingUpdate
    template:
      metadata:
        creationTimestamp: null
        labels: *labels
      spec:
        containers:
        - image: myapp:latest
          imagePullPolicy: Always
          name: app-container
          ports:
          - {containerPort: 8080, protocol: TCP}
          resources:
            limits: {cpu: 500m, memory: 512Mi}
            requests: {cpu: 250m, memory: 256Mi}
          terminationMessagePath: /dev/termination-log
          terminationMessagePolicy: File
        dnsPolicy: ClusterFirst
        nodeSelector: {zone: distributed-cluster}
        restartPolicy: Always
        schedulerName: default-scheduler
        securityContext: {}
        terminationGracePeriodSeconds: 30
        tolerations: []
  status: {replicas: 5, observedGeneration: 1}
- apiVersion: v1
  kind: Service
  metadata:
    finalizers: [service.kubernetes.io/load-balancer-cleanup]
    name: distributed-service
  spec:
    allocateLoadBalancerNodePorts: true
    clusterIP: 10.96.0.7
    clusterIPs: [10.96.0.7]
    externalTrafficPolicy: Cluster
    internalTrafficPolicy: Cluster
    ipFamilies: [IPv4]
    ipFamilyPolicy: SingleStack
    ports:
    - {port: 80, protocol: TCP, targetPort: 8080}
    selector:
      <<: *labels
    sessionAffinity: None
    type: LoadBalancer
  status:
    loadBalancer: {}
kind: List
metadata: {resourceVersion: ""}
