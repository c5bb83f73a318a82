# One object of every kind that is stored or converted, as a person would write it.
- apiVersion: v1
  kind: Namespace
  metadata: {name: sample}
- apiVersion: v1
  kind: Node
  metadata: {name: sample}
  spec: {podCIDR: 10.1.0.0/24, podCIDRs: [10.1.0.0/24], taints: [{key: node.kubernetes.io/not-ready, effect: NoSchedule}]}
- apiVersion: v1
  kind: Pod
  metadata: {name: sample}
  spec:
    automountServiceAccountToken: false
    containers:
      - name: c
        image: example.test/c:1
        ports: [{containerPort: 80}]
        resources: {requests: {cpu: 100m}}
        readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 3}
        volumeMounts: [{name: v, mountPath: /v}]
    volumes: [{name: v, emptyDir: {}}]
- apiVersion: v1
  kind: Service
  metadata: {name: sample}
  spec: {selector: {app: sample}, ports: [{port: 80, targetPort: http}]}
- apiVersion: v1
  kind: Endpoints
  metadata: {name: sample}
  subsets: [{addresses: [{ip: 10.1.0.7}], ports: [{port: 80}]}]
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: sample}
  data: {a: "1"}
  binaryData: {b: AAE=}
- apiVersion: v1
  kind: Secret
  metadata: {name: sample}
  type: Opaque
  data: {a: YQ==}
- apiVersion: v1
  kind: ServiceAccount
  metadata: {name: sample}
  automountServiceAccountToken: false
- apiVersion: v1
  kind: Event
  metadata: {name: sample, namespace: default}
  involvedObject: {kind: Pod, name: sample, namespace: default}
  reason: Started
  message: it runs
  type: Normal
  count: 2
  firstTimestamp: "2026-01-02T03:04:05Z"
  lastTimestamp: "2026-01-02T03:05:05Z"
  source: {component: kubelet, host: node}
- apiVersion: v1
  kind: ReplicationController
  metadata: {name: sample}
  spec:
    replicas: 0
    selector: {app: sample}
    template: &template
      metadata: {labels: {app: sample}}
      spec: {containers: [{name: c, image: "example.test/c:1"}]}
- apiVersion: v1
  kind: LimitRange
  metadata: {name: sample}
  spec: {limits: [{type: Container, default: {cpu: 200m}, max: {cpu: "1"}}]}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: sample}
  spec:
    capacity: {storage: 1Gi}
    accessModes: [ReadWriteOnce]
    persistentVolumeReclaimPolicy: Retain
    storageClassName: slow
    hostPath: {path: /srv}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: sample}
  spec: {accessModes: [ReadWriteOnce], storageClassName: slow, resources: {requests: {storage: 1Gi}}}
- apiVersion: v1
  kind: PodTemplate
  metadata: {name: sample}
  template: *template
- apiVersion: v1
  kind: ResourceQuota
  metadata: {name: sample}
  spec: {hard: {pods: "100", requests.cpu: "4", limits.memory: 8Gi}}
- apiVersion: apps/v1
  kind: ControllerRevision
  metadata: {name: sample}
  revision: 3
  data: {spec: {a: 1}}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: sample}
  spec: {selector: &selector {matchLabels: {app: sample}}, template: *template}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: sample}
  spec: {replicas: 0, selector: *selector, template: *template}
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata: {name: sample}
  spec: {replicas: 0, selector: *selector, template: *template}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: sample}
  spec: {replicas: 0, serviceName: sample, selector: *selector, template: *template}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: sample}
  spec:
    schedule: "*/5 * * * *"
    timeZone: Etc/UTC
    jobTemplate: &job
      spec:
        completions: 3
        template:
          spec: {restartPolicy: Never, containers: [{name: c, image: "example.test/c:1"}]}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: sample}
  <<: *job
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: {name: sample}
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: sample}
    minReplicas: 1
    maxReplicas: 4
    metrics:
      - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 60}}}
      - type: Pods
        pods: {metric: {name: requests}, target: {type: AverageValue, averageValue: "10"}}
- apiVersion: autoscaling/v1
  kind: HorizontalPodAutoscaler
  metadata: {name: sample-v1}
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: sample}
    minReplicas: 1
    maxReplicas: 4
    targetCPUUtilizationPercentage: 70
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  metadata: {name: sample}
  spec: {minAvailable: 50%, selector: *selector}
- apiVersion: scheduling.k8s.io/v1
  kind: PriorityClass
  metadata: {name: sample}
  value: 1000
  description: for samples
- apiVersion: node.k8s.io/v1
  kind: RuntimeClass
  metadata: {name: sample}
  handler: runc
  overhead: {podFixed: {cpu: 10m}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: sample}
  spec:
    ingressClassName: sample
    rules:
      - host: a.example.test
        http:
          paths:
            - path: /
              pathType: Prefix
              backend: {service: {name: sample, port: {number: 80}}}
- apiVersion: networking.k8s.io/v1
  kind: IngressClass
  metadata: {name: sample}
  spec: {controller: example.test/ingress}
- apiVersion: networking.k8s.io/v1
  kind: IPAddress
  metadata: {name: 10.96.0.77}
  spec: {parentRef: {resource: services, namespace: default, name: sample}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: sample}
  spec:
    podSelector: *selector
    policyTypes: [Ingress]
    ingress: [{from: [{namespaceSelector: {}}], ports: [{port: 80, protocol: TCP}]}]
- apiVersion: networking.k8s.io/v1
  kind: ServiceCIDR
  metadata: {name: sample}
  spec: {cidrs: [10.97.0.0/16]}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: sample, labels: {kubernetes.io/service-name: sample}}
  addressType: IPv4
  endpoints: [{addresses: [10.1.0.7], conditions: {ready: true}}]
  ports: [{name: http, port: 80, protocol: TCP}]
- apiVersion: storage.k8s.io/v1
  kind: CSIDriver
  metadata: {name: csi.example.test}
  spec: {attachRequired: false, volumeLifecycleModes: [Persistent]}
- apiVersion: storage.k8s.io/v1
  kind: CSINode
  metadata: {name: sample}
  spec: {drivers: [{name: csi.example.test, nodeID: n1, topologyKeys: [zone], allocatable: {count: 8}}]}
- apiVersion: storage.k8s.io/v1
  kind: CSIStorageCapacity
  metadata: {name: sample}
  storageClassName: slow
  capacity: 10Gi
  nodeTopology: {matchLabels: {zone: a}}
- apiVersion: storage.k8s.io/v1
  kind: StorageClass
  metadata: {name: sample}
  provisioner: csi.example.test
  allowVolumeExpansion: true
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: sample}
  spec: {attacher: csi.example.test, nodeName: sample, source: {persistentVolumeName: sample}}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttributesClass
  metadata: {name: sample}
  driverName: csi.example.test
  parameters: {iops: "100"}
- apiVersion: resource.k8s.io/v1
  kind: DeviceClass
  metadata: {name: sample}
  spec: {selectors: [{cel: {expression: device.driver == "gpu.example.test"}}]}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  metadata: {name: sample}
  spec: &claim
    devices:
      requests:
        - name: gpu
          exactly: {deviceClassName: sample, allocationMode: ExactCount, count: 1}
      config: [{opaque: {driver: gpu.example.test, parameters: {a: 1}}}]
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaimTemplate
  metadata: {name: sample}
  spec: {spec: *claim}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: {name: sample}
  spec:
    driver: gpu.example.test
    nodeName: sample
    pool: {name: sample, generation: 1, resourceSliceCount: 1}
    devices: [{name: gpu-0, attributes: {model: {string: a100}}, capacity: {memory: {value: 40Gi}}}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: "sample:reader"}
  rules: &rules [{apiGroups: [""], resources: [pods], verbs: [get, list]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: "sample:reader"}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "sample:reader"}
  subjects: &subjects
    - {apiGroup: rbac.authorization.k8s.io, kind: User, name: ann}
    - {kind: ServiceAccount, namespace: default, name: sample}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata: {name: sample}
  rules: *rules
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: sample}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sample}
  subjects: *subjects
- apiVersion: coordination.k8s.io/v1
  kind: Lease
  metadata: {name: sample}
  spec: {holderIdentity: me, leaseDurationSeconds: 15, renewTime: "2026-01-02T03:04:05.000006Z"}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  metadata: {name: sample}
  spec:
    priorityLevelConfiguration: {name: sample}
    matchingPrecedence: 500
    distinguisherMethod: {type: ByUser}
    rules:
      - subjects: [{kind: Group, group: {name: "system:authenticated"}}]
        nonResourceRules: [{verbs: [get], nonResourceURLs: [/healthz]}]
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: PriorityLevelConfiguration
  metadata: {name: sample}
  spec:
    type: Limited
    limited:
      nominalConcurrencyShares: 5
      limitResponse: {type: Queue, queuing: {queues: 16, handSize: 4, queueLengthLimit: 50}}
- apiVersion: events.k8s.io/v1
  kind: Event
  metadata: {name: sample-v1, namespace: default}
  eventTime: "2026-01-02T03:04:05.000006Z"
  reportingController: example.test/controller
  reportingInstance: one
  action: Starting
  reason: Started
  regarding: {kind: Pod, name: sample, namespace: default}
  note: it runs
  type: Normal
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  metadata: {name: sample}
  webhooks: &webhooks
    - name: hook.example.test
      admissionReviewVersions: [v1]
      sideEffects: None
      failurePolicy: Ignore
      clientConfig: {url: "https://hook.example.test/admit", caBundle: LS0t}
      rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [pods/none]}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  metadata: {name: sample}
  webhooks: *webhooks
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  metadata: {name: sample}
  spec:
    matchConstraints: &match
      resourceRules:
        - {operations: [CREATE], apiGroups: [apps], apiVersions: [v1], resources: [deployments]}
    mutations:
      - {patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{}"}}
    reinvocationPolicy: Never
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicyBinding
  metadata: {name: sample}
  spec: {policyName: sample}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  metadata: {name: sample}
  spec:
    matchConstraints: *match
    validations: [{expression: object.spec.replicas <= 5, message: too many}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  metadata: {name: sample}
  spec: {policyName: sample, validationActions: [Deny]}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1beta1.metrics.example.test}
  spec:
    group: metrics.example.test
    version: v1beta1
    groupPriorityMinimum: 100
    versionPriority: 100
    insecureSkipTLSVerify: true
    service: {namespace: default, name: sample, port: 443}
- apiVersion: wherry.io/v1
  kind: SubnetLease
  metadata: {name: 10.244.1.0-24}
  PublicIP: 192.0.2.1
  BackendType: vxlan
  BackendData: {VNI: 1, VtepMAC: "02:00:00:00:00:01"}
  node: sample
- apiVersion: wherry.io/v1
  kind: NetworkConfig
  metadata: {name: config}
  Network: 10.244.0.0/16
  SubnetLen: 24
  Backend: {Type: vxlan}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: samples.example.test}
  spec:
    group: example.test
    scope: Namespaced
    names: {plural: samples, kind: Sample}
    versions:
      - name: v1
        served: true
        storage: true
        subresources: {status: {}}
        schema:
          openAPIV3Schema:
            type: object
            properties:
              size: {type: number, minimum: 0, maximum: 2.5, default: 0}
              tags: {type: array, items: {type: string, nullable: true, enum: [a, null]}}
              ports: {type: object, additionalProperties: {x-kubernetes-int-or-string: true}}
