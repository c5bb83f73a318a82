apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "wherry:mesh"}
rules:
  - {apiGroups: [""], resources: [namespaces, pods, services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [gateway.networking.k8s.io], resources: [httproutes], verbs: [list, watch]}
  - {apiGroups: [gateway.networking.k8s.io], resources: [httproutes/status], verbs: [patch]}
  - apiGroups: [networking.istio.io, security.istio.io]
    resources: [virtualservices, destinationrules, peerauthentications, authorizationpolicies]
    verbs: [list, watch]
  - apiGroups: [networking.istio.io, security.istio.io]
    resources: [virtualservices/status, destinationrules/status, peerauthentications/status,
                authorizationpolicies/status]
    verbs: [patch]
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [list, watch]}
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames:
      - httproutes.gateway.networking.k8s.io
      - virtualservices.networking.istio.io
      - destinationrules.networking.istio.io
      - peerauthentications.security.istio.io
      - authorizationpolicies.security.istio.io
    verbs: [create, patch]
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingadmissionpolicies, validatingadmissionpolicybindings]
    verbs: [list, watch]
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingadmissionpolicies, validatingadmissionpolicybindings]
    resourceNames:
      - virtualservices.networking.istio.io
      - destinationrules.networking.istio.io
      - peerauthentications.security.istio.io
      - authorizationpolicies.security.istio.io
      - wherry-mesh-httproutes
      - wherry-mesh-advice
      - wherry-mesh-dry-run
    verbs: [get, create, patch, delete]
  - {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], resourceNames: ["wherry:mesh"], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "wherry:mesh"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "wherry:mesh"}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: "system:addon:mesh"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "wherry:mesh:settings", namespace: kube-system}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [wherry-mesh], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "wherry:mesh:settings", namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "wherry:mesh:settings"}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: "system:addon:mesh"}]
