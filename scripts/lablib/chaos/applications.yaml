# Traefik in front of a Deployment, and PostgreSQL under Patroni: see applications.py.
apiVersion: v1
kind: ServiceAccount
metadata: {name: applications}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: applications}
rules:
  - apiGroups: ["", discovery.k8s.io, networking.k8s.io]
    resources: [services, secrets, endpointslices, ingresses]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [configmaps, pods, services]
    verbs: [get, list, watch, create, update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: applications}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: applications}
subjects: [{kind: ServiceAccount, name: applications}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik}
spec:
  replicas: 3
  selector: {matchLabels: {app: traefik}}
  template:
    metadata: {labels: {app: traefik}}
    spec:
      serviceAccountName: applications
      terminationGracePeriodSeconds: 1
      containers:
        - name: traefik
          image: busybox
          command:
            - /traefik
            - --entrypoints.web.address=:8000
            - --providers.kubernetesingress.namespaces=$(NAMESPACE)
            - --providers.kubernetesingress.disableclusterscoperesources=true
            - --global.checknewversion=false
            - --global.sendanonymoususage=false
          env: [{name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
          resources: {requests: {cpu: 100m}}
          volumeMounts: [{name: program, mountPath: /traefik, readOnly: true}]
      volumes: [{name: program, hostPath: {path: TRAEFIK_PROGRAM, type: File}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: backend}
spec:
  selector: {matchLabels: {app: backend}}
  template:
    metadata: {labels: {app: backend}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: backend
          image: busybox
          command: [sh, -c, "echo $(VERSION) > /tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
          env: [{name: VERSION, value: "0"}]
          readinessProbe: {tcpSocket: {port: 8080}}
---
apiVersion: v1
kind: Service
metadata: {name: backend}
spec:
  selector: {app: backend}
  ports: [{port: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: patroni}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: patroni}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: patroni-settings}
data:
  patroni.yaml: |
    scope: database
    kubernetes: {labels: {app: patroni}}
    restapi: {listen: "0.0.0.0:8008"}
    bootstrap:
      dcs:
        postgresql: {use_pg_rewind: true, parameters: {wal_log_hints: "on"}}
    postgresql:
      listen: "0.0.0.0:5432"
      data_dir: /data/postgres
      pgpass: /tmp/pgpass
      pg_hba: [local all all trust, host all all all trust, host replication all all trust]
      authentication:
        superuser: {username: postgres}
        replication: {username: standby}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: patroni}
spec:
  replicas: 2
  serviceName: patroni
  selector: {matchLabels: {app: patroni}}
  template:
    metadata: {labels: {app: patroni, cluster-name: database}}
    spec:
      serviceAccountName: applications
      securityContext: {runAsUser: 999, runAsGroup: 999}
      containers:
        - name: patroni
          image: patroni
          command: [patroni, /etc/patroni/patroni.yaml]
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: PATRONI_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PATRONI_KUBERNETES_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: "$(POD_IP):8008"}
            - {name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: "$(POD_IP):5432"}
          resources: {requests: {cpu: 100m}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: settings, mountPath: /etc/patroni}
      volumes: [{name: settings, configMap: {name: patroni-settings}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
