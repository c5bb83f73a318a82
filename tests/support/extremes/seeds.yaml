# Ordinary objects from which the generator starts. MOCK_HOST and MOCK_URL stand for the run's mock,
# and `seed` for objects that the run keeps in the namespace.
- kind: Pod
  metadata: &labels {labels: {app: seed}}
  spec: &pod
    terminationGracePeriodSeconds: 1
    containers:
      - &container
        name: c
        image: busybox
        command: [sh, -c, "trap 'exit 0' TERM; sleep 600 & wait"]
        args: [$(A)]
        env: [{name: A, value: a}, {name: B, value: $(A)$(A)}]
        ports: [{name: http, containerPort: 80}]
- kind: Pod
  metadata: *labels
  spec:
    <<: *pod
    containers:
      - <<: *container
        envFrom: [{prefix: P, configMapRef: {name: seed}}]
        volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b, subPath: a}, {name: c, mountPath: /c}]
        livenessProbe: {exec: {command: ["true"]}, periodSeconds: 1}
        readinessProbe: {httpGet: {path: /, port: 80, httpHeaders: [{name: a, value: a}]}, periodSeconds: 1}
        resources: {requests: {cpu: 1m}}
    hostAliases: [{ip: MOCK_HOST, hostnames: [a.test]}]
    volumes:
      - {name: a, configMap: {name: seed, items: [{key: a, path: a}]}}
      - {name: b, emptyDir: {sizeLimit: 1Mi}}
      - name: c
        projected:
          sources:
            - {secret: {name: seed, items: [{key: a, path: a}]}}
            - {downwardAPI: {items: [{path: b, fieldRef: {fieldPath: metadata.annotations}}]}}
            - {serviceAccountToken: {path: c, expirationSeconds: 3600}}
- kind: Pod
  metadata: *labels
  spec:
    <<: *pod
    tolerations: [{key: a, operator: Exists, effect: NoExecute, tolerationSeconds: 1}]
    topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: &selector {matchLabels: {app: seed}}}
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [&absent {key: a, operator: NotIn, values: [a]}]}]
      podAntiAffinity:
        preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 1, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchExpressions: [*absent]}}}
- {kind: Deployment, spec: &set {replicas: 1, selector: *selector, template: &template {metadata: *labels, spec: *pod}}}
- {kind: ReplicaSet, spec: *set}
- {kind: ReplicationController, spec: {replicas: 1, template: *template}}
- {kind: DaemonSet, spec: {selector: *selector, template: *template}}
- kind: StatefulSet
  spec:
    <<: *set
    ordinals: {start: 0}
    volumeClaimTemplates:
      - {metadata: {name: data}, spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
- {kind: StatefulSet, spec: {<<: *set, podManagementPolicy: Parallel}}
- {kind: Job, spec: &job {completions: 2, parallelism: 1, template: {spec: {<<: *pod, restartPolicy: Never}}}}
- kind: Job
  spec:
    <<: *job
    completionMode: Indexed
    backoffLimitPerIndex: 1
    successPolicy: {rules: [{succeededIndexes: "0-1"}]}
- {kind: CronJob, spec: {schedule: "* * * * *", startingDeadlineSeconds: 10, jobTemplate: {spec: *job}}}
- kind: HorizontalPodAutoscaler
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: seed}
    minReplicas: 1
    maxReplicas: 2
    metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 60}}}]
    behavior: {scaleUp: {policies: [{type: Percent, value: 100, periodSeconds: 15}]}}
- {kind: PodDisruptionBudget, spec: {minAvailable: 50%, selector: *selector}}
- {kind: PersistentVolumeClaim, spec: *claim}
- {kind: Service, spec: &service {selector: {app: seed}, ports: [{name: http, port: 80}]}}
- {kind: Service, spec: {<<: *service, clusterIP: None}}
- {kind: Service, spec: {<<: *service, externalIPs: [MOCK_HOST], sessionAffinity: ClientIP}}
- {kind: Service, spec: {<<: *service, type: LoadBalancer, allocateLoadBalancerNodePorts: false, loadBalancerSourceRanges: [MOCK_HOST/32]}}
- {kind: ConfigMap, data: {a: a}}
- {kind: Secret, stringData: {a: "a=MOCK_URL"}}
- {kind: ServiceAccount, imagePullSecrets: [{name: a}]}
- {kind: Lease, spec: {holderIdentity: a, leaseDurationSeconds: 1}}
- {kind: Event, involvedObject: {kind: Deployment, name: seed, namespace: NAMESPACE}, type: Warning, reason: A, message: a, count: 1}
- kind: NetworkPolicy
  spec:
    podSelector: *selector
    ingress: [{from: &peers [{podSelector: *selector}, {ipBlock: {cidr: MOCK_HOST/32}}], ports: &ports [{port: 80}, {port: http}]}]
    egress: [{to: *peers, ports: *ports}]
- kind: Ingress
  spec:
    rules: [{host: a.test, http: {paths: [{path: /a, pathType: ImplementationSpecific, backend: {service: {name: seed, port: {number: 80}}}}]}}]
    tls: [{hosts: [a.test], secretName: seed}]
- {kind: ResourceClaim, spec: &devices {devices: {requests: [{name: a, exactly: {deviceClassName: a, allocationMode: ExactCount, count: 1}}]}}}
- {kind: ResourceClaimTemplate, spec: {spec: *devices}}
# Kinds of add-ons
- {kind: Gateway, spec: {gatewayClassName: wherry, listeners: [{name: a, port: 80, protocol: HTTP, hostname: a.test}]}}
- kind: HTTPRoute
  spec: &route
    parentRefs: [{name: seed}]
    hostnames: [a.test]
    rules:
      - matches: [{path: {type: RegularExpression, value: /a}, headers: [{name: a, value: a}]}]
        backendRefs: [{name: seed, port: 80, weight: 1}]
- {kind: HTTPRoute, spec: {<<: *route, hostnames: [], parentRefs: [{group: "", kind: Service, name: seed}]}}
- kind: Gateway
  spec:
    gatewayClassName: wherry
    addresses: [{type: IPAddress, value: 192.0.2.9}]
    infrastructure: {labels: {a: a}, annotations: {a: a}}
    listeners: [{name: a, port: 443, protocol: TLS, hostname: a.test, tls: {mode: Passthrough}}, {name: b, port: 22, protocol: TCP}]
- kind: GRPCRoute
  spec: {<<: *route, rules: [{matches: [{method: {type: Exact, service: a, method: a}}], backendRefs: &backends [{name: seed, port: 80, weight: 1}]}]}
- {kind: TLSRoute, spec: {<<: *route, rules: [{backendRefs: *backends}]}}
- {kind: TCPRoute, spec: {parentRefs: [{name: seed}], rules: [{backendRefs: *backends}]}}
- kind: BackendTLSPolicy
  spec:
    targetRefs: [{group: "", kind: Service, name: seed, sectionName: a}]
    validation: {hostname: a.test, caCertificateRefs: [{group: "", kind: ConfigMap, name: seed}], subjectAltNames: [{type: Hostname, hostname: a.test}]}
- {kind: ReferenceGrant, spec: {from: [{group: "", kind: A, namespace: a}], to: [{group: "", kind: Service}]}}
- kind: VirtualService
  spec:
    hosts: [seed]
    http:
      - match: [{uri: {regex: /a}, headers: {a: {exact: a}}}]
        route: [{destination: {host: seed}, weight: 100}]
        timeout: 1s
        retries: {attempts: 1, perTryTimeout: 1s}
- {kind: DestinationRule, spec: {host: seed, subsets: [{name: a, labels: {app: seed}}]}}
- {kind: PeerAuthentication, spec: {selector: *selector, portLevelMtls: {"80": {mode: STRICT}}}}
- kind: AuthorizationPolicy
  spec: {rules: [{from: [{source: {namespaces: [a]}}], to: [{operation: {paths: [/a], ports: ["80"]}}]}]}
- {kind: ServiceExport}
- {kind: HelmChart, spec: {chart: MOCK_URL, valuesContent: "a: a", set: {a: a}, timeout: 5s}}
- {kind: HelmChartConfig, spec: {valuesContent: "a: a"}}
- {kind: BackupTask, spec: {claim: seed, action: Backup}}
