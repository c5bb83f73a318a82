# The kinds of Gateway API that the controller acts on, with upstream's names, defaults and limits.
# Fields that it does not support are kept rather than pruned, so that the status can refuse them.
schemas:
  - &text {type: string}
  - &name {type: string, minLength: 1, maxLength: 253}
  - &group {type: string, maxLength: 253}
  - &port {type: integer, format: int32, minimum: 1, maximum: 65535}
  - &hostname
    <<: *name
    pattern: '^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'
  - &oneHost {<<: *name, pattern: '^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$'}
  - &duration {type: string, pattern: '^([0-9]{1,5}(h|m|s|ms)){1,4}$'}
  - &unsupported
    description: Not supported by Wherry's controller.
    type: object
    x-kubernetes-preserve-unknown-fields: true
  - &list {type: array, maxItems: 16}
  - &byName {<<: *list, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [name]}
  - &conditions
    <<: *byName
    x-kubernetes-list-map-keys: [type]
    items:
      type: object
      required: [type, status, reason, message, lastTransitionTime]
      properties:
        type: *text
        status: {type: string, enum: ["True", "False", Unknown]}
        reason: *text
        message: *text
        observedGeneration: {type: integer, format: int64}
        lastTransitionTime: {type: string, format: date-time}
  - &addresses
    <<: *list
    items:
      type: object
      properties: {type: {type: string, default: IPAddress}, value: *text}
  - &routeKinds
    <<: *list
    items:
      type: object
      required: [kind]
      properties: {group: {<<: *group, default: gateway.networking.k8s.io}, kind: *name}
  - &selector
    type: object
    x-kubernetes-map-type: atomic
    properties:
      matchLabels: {type: object, additionalProperties: *text}
      matchExpressions:
        type: array
        items:
          type: object
          required: [key, operator]
          properties:
            key: *text
            operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
            values: {type: array, items: *text}
  - &listener
    type: object
    required: [name, port, protocol]
    properties:
      name: *name
      hostname: *hostname
      port: *port
      protocol: {<<: *name, description: "HTTP, HTTPS, TLS or TCP."}
      tls:
        type: object
        properties:
          mode: {type: string, enum: [Terminate, Passthrough], default: Terminate}
          options: {type: object, additionalProperties: *text, description: For other controllers.}
          frontendValidation: *unsupported
          certificateRefs:
            type: array
            maxItems: 64
            items:
              type: object
              required: [name]
              properties:
                group: {<<: *group, default: ""}
                kind: {<<: *name, default: Secret}
                namespace: *name
                name: *name
      allowedRoutes:
        type: object
        default: {namespaces: {from: Same}}
        properties:
          kinds: *routeKinds
          namespaces:
            type: object
            default: {from: Same}
            properties:
              from: {type: string, enum: [All, Selector, Same], default: Same}
              selector: *selector
    x-kubernetes-validations:
      - rule: "self.protocol != 'HTTP' || !has(self.tls)"
        message: an HTTP listener cannot have tls
      - rule: "self.protocol != 'HTTPS' || !has(self.tls) || self.tls.mode == 'Terminate'"
        message: tls mode must be Terminate for protocol HTTPS
  - &parentRef
    type: object
    required: [name]
    properties:
      group: {<<: *group, default: gateway.networking.k8s.io}
      kind: {<<: *name, default: Gateway}
      namespace: *name
      name: *name
      sectionName: {<<: *name, description: The name of one listener.}
      port: *port
  - &value {type: string, minLength: 1, maxLength: 4096}
  - &fieldMatches
    <<: *byName
    items:
      type: object
      required: [name, value]
      properties:
        type: {type: string, enum: [Exact, RegularExpression], default: Exact}
        name: *name
        value: *value
  - &match
    type: object
    properties:
      path:
        type: object
        default: &anyPath {type: PathPrefix, value: /}
        properties:
          type: {type: string, enum: [Exact, PathPrefix, RegularExpression], default: PathPrefix}
          value: {type: string, maxLength: 1024, default: /}
        x-kubernetes-validations:
          - rule: "self.type == 'RegularExpression' || self.value.startsWith('/')"
            message: value must be an absolute path
      method: {type: string, enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH]}
      headers: *fieldMatches
      queryParams: *fieldMatches
  - &headers
    <<: *byName
    items: {type: object, required: [name, value], properties: {name: *name, value: *value}}
  - &headerModifier
    type: object
    properties: {set: *headers, add: *headers, remove: {<<: *list, items: *name}}
  - &pathModifier
    type: object
    required: [type]
    properties:
      type: {type: string, enum: [ReplaceFullPath, ReplacePrefixMatch]}
      replaceFullPath: {type: string, maxLength: 1024}
      replacePrefixMatch: {type: string, maxLength: 1024}
    x-kubernetes-validations:
      - rule: >-
          has(self.replaceFullPath) == (self.type == 'ReplaceFullPath') &&
          has(self.replacePrefixMatch) == (self.type == 'ReplacePrefixMatch')
        message: the field that type names must be set, and no other
  - &filters
    <<: *list
    items:
      type: object
      required: [type]
      properties:
        type:
          type: string
          enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestRedirect, URLRewrite,
                 RequestMirror, CORS, ExtensionRef]
        requestHeaderModifier: *headerModifier
        responseHeaderModifier: *headerModifier
        requestRedirect:
          type: object
          properties:
            scheme: {type: string, enum: [http, https]}
            hostname: *oneHost
            port: *port
            path: *pathModifier
            statusCode: {type: integer, enum: [301, 302, 303, 307, 308], default: 302}
        urlRewrite: {type: object, properties: {hostname: *oneHost, path: *pathModifier}}
        requestMirror: *unsupported
        cors: *unsupported
        extensionRef: *unsupported
      x-kubernetes-validations:
        - rule: >-
            has(self.requestHeaderModifier) == (self.type == 'RequestHeaderModifier') &&
            has(self.responseHeaderModifier) == (self.type == 'ResponseHeaderModifier') &&
            has(self.requestRedirect) == (self.type == 'RequestRedirect') &&
            has(self.urlRewrite) == (self.type == 'URLRewrite')
          message: the field that type names must be set, and no other
  - &backendRef
    group: {<<: *group, default: ""}
    kind: {<<: *name, default: Service}
    namespace: *name
    name: *name
    port: *port
    weight: {type: integer, format: int32, minimum: 0, maximum: 1000000, default: 1}
  - &rule
    type: object
    properties:
      name: *name
      matches: {type: array, maxItems: 64, items: *match, default: [{path: *anyPath}]}
      filters: *filters
      timeouts: {type: object, properties: {request: *duration, backendRequest: *duration}}
      retry: {<<: *unsupported, description: "attempts, codes and backoff; only the mesh supports them."}
      sessionPersistence:
        description: Keeps a client with the backend and pod of its first request, whatever the weights.
        type: object
        properties:
          sessionName: {type: string, maxLength: 128}
          type: {type: string, enum: [Cookie, Header], default: Cookie}
          absoluteTimeout: *duration
          idleTimeout: *duration
          cookieConfig:
            type: object
            properties: {lifetimeType: {type: string, enum: [Permanent, Session], default: Session}}
        x-kubernetes-validations:
          - rule: >-
              has(self.absoluteTimeout) || !has(self.cookieConfig) ||
              self.cookieConfig.lifetimeType != 'Permanent'
            message: a Permanent cookie needs an absoluteTimeout
      backendRefs: &backendRefs
        <<: *list
        items:
          type: object
          required: [name]
          properties:
            <<: *backendRef
            filters: *filters
  - &grpcRule
    type: object
    properties:
      name: *name
      filters: *filters
      backendRefs: *backendRefs
      matches:
        type: array
        maxItems: 64
        items:
          type: object
          properties:
            headers: *fieldMatches
            method:
              type: object
              properties:
                type: {type: string, enum: [Exact, RegularExpression], default: Exact}
                service: {type: string, maxLength: 1024}
                method: {type: string, maxLength: 1024}
  - &streamRules
    type: array
    minItems: 1
    maxItems: 1
    items:
      type: object
      required: [backendRefs]
      properties:
        name: *name
        backendRefs: {<<: *list, minItems: 1, items: {type: object, required: [name], properties: *backendRef}}
  - &parentRefs {type: array, maxItems: 32, items: *parentRef}
  - &routeStatus
    type: object
    properties:
      parents:
        type: array
        maxItems: 32
        items:
          type: object
          required: [parentRef, controllerName]
          properties: {parentRef: *parentRef, controllerName: *name, conditions: *conditions}
  - &age {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
  - &annotations
    api-approved.kubernetes.io: "unapproved, Wherry's own definition"
    # Upstream's admission policy lets both of its channels replace only this one.
    gateway.networking.k8s.io/channel: experimental
  - &definition {apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition}
  - &v1 {name: v1, served: true, storage: true, subresources: {status: {}}}

items:
  - <<: *definition
    metadata: {name: gatewayclasses.gateway.networking.k8s.io, annotations: *annotations}
    spec:
      group: gateway.networking.k8s.io
      scope: Cluster
      names: {kind: GatewayClass, plural: gatewayclasses, shortNames: [gc], categories: [gateway-api]}
      versions:
        - &gatewayClass
          <<: *v1
          additionalPrinterColumns:
            - {name: Controller, type: string, jsonPath: .spec.controllerName}
            - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
            - *age
          schema:
            openAPIV3Schema:
              description: Names the controller of the Gateways of a class.
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [controllerName]
                  properties:
                    controllerName:
                      <<: *name
                      x-kubernetes-validations: [{rule: self == oldSelf, message: field is immutable}]
                    description: {type: string, maxLength: 64}
                    parametersRef: *unsupported
                status:
                  type: object
                  properties:
                    conditions: *conditions
                    supportedFeatures:
                      <<: *byName
                      maxItems: 64
                      items: {type: object, required: [name], properties: {name: *name}}
        - {<<: *gatewayClass, name: v1beta1, storage: false}

  - <<: *definition
    metadata: {name: gateways.gateway.networking.k8s.io, annotations: *annotations}
    spec:
      group: gateway.networking.k8s.io
      scope: Namespaced
      names: {kind: Gateway, plural: gateways, shortNames: [gtw], categories: [gateway-api]}
      versions:
        - &gateway
          <<: *v1
          additionalPrinterColumns:
            - {name: Class, type: string, jsonPath: .spec.gatewayClassName}
            - {name: Address, type: string, jsonPath: ".status.addresses[*].value"}
            - {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
            - *age
          schema:
            openAPIV3Schema:
              description: Ports, host names and certificates to which routes attach.
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [gatewayClassName, listeners]
                  properties:
                    gatewayClassName: *name
                    listeners: {<<: *byName, minItems: 1, maxItems: 64, items: *listener}
                    addresses: *addresses
                    infrastructure:
                      description: Labels and annotations for the Service of the Gateway's own address.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      properties:
                        labels: {type: object, maxProperties: 8, additionalProperties: {type: string, maxLength: 63}}
                        annotations: {type: object, maxProperties: 16, additionalProperties: {type: string, maxLength: 4096}}
                        parametersRef: *unsupported
                    tls: *unsupported
                status:
                  type: object
                  properties:
                    addresses: *addresses
                    conditions: *conditions
                    listeners:
                      <<: *byName
                      maxItems: 64
                      items:
                        type: object
                        required: [name, attachedRoutes, conditions]
                        properties:
                          name: *name
                          attachedRoutes: {type: integer, format: int32}
                          supportedKinds: *routeKinds
                          conditions: *conditions
        - {<<: *gateway, name: v1beta1, storage: false}

  - <<: *definition
    metadata: {name: httproutes.gateway.networking.k8s.io, annotations: *annotations}
    spec:
      group: gateway.networking.k8s.io
      scope: Namespaced
      names: {kind: HTTPRoute, plural: httproutes, categories: [gateway-api]}
      versions:
        - &route
          <<: *v1
          additionalPrinterColumns: [{name: Hostnames, type: string, jsonPath: .spec.hostnames}, *age]
          schema:
            openAPIV3Schema:
              description: Which requests to a Gateway go to which Services.
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  properties:
                    parentRefs: *parentRefs
                    hostnames: {<<: *list, items: *hostname}
                    rules: {<<: *list, items: *rule, default: [{matches: [{path: *anyPath}]}]}
                status: *routeStatus
        - {<<: *route, name: v1beta1, storage: false}

  - <<: *definition
    metadata: {name: referencegrants.gateway.networking.k8s.io, annotations: *annotations}
    spec:
      group: gateway.networking.k8s.io
      scope: Namespaced
      names: {kind: ReferenceGrant, plural: referencegrants, shortNames: [refgrant], categories: [gateway-api]}
      versions:
        - &grant
          name: v1beta1
          served: true
          storage: true
          schema:
            openAPIV3Schema:
              description: Lets objects of other namespaces refer to objects of this one.
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [from, to]
                  properties:
                    from:
                      <<: *list
                      items:
                        type: object
                        required: [group, kind, namespace]
                        properties: {group: *group, kind: *name, namespace: *name}
                    to:
                      <<: *list
                      items:
                        type: object
                        required: [group, kind]
                        properties: {group: *group, kind: *name, name: *name}
        - {<<: *grant, name: v1, storage: false}

  - <<: *definition
    metadata: {name: grpcroutes.gateway.networking.k8s.io, annotations: *annotations}
    spec:
      group: gateway.networking.k8s.io
      scope: Namespaced
      names: {kind: GRPCRoute, plural: grpcroutes, categories: [gateway-api]}
      versions:
        - <<: *v1
          schema:
            openAPIV3Schema:
              description: Which gRPC calls to a Gateway go to which Services.
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  properties:
                    parentRefs: *parentRefs
                    hostnames: {<<: *list, items: *hostname}
                    rules: {<<: *list, items: *grpcRule}
                status: *routeStatus

  - <<: *definition
    metadata: {name: tlsroutes.gateway.networking.k8s.io, annotations: *annotations}
    spec:
      group: gateway.networking.k8s.io
      scope: Namespaced
      names: {kind: TLSRoute, plural: tlsroutes, categories: [gateway-api]}
      versions:
        - &tlsroutes
          <<: *v1
          storage: false  # upstream's earlier releases lack v1, and must have the stored version
          schema:
            openAPIV3Schema:
              description: Which TLS connections to a Gateway go to which Services, by SNI.
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [rules]
                  properties:
                    parentRefs: *parentRefs
                    hostnames: {<<: *list, items: *hostname}
                    rules: *streamRules
                status: *routeStatus
        - {<<: *tlsroutes, name: v1alpha2, storage: true}

  - <<: *definition
    metadata: {name: tcproutes.gateway.networking.k8s.io, annotations: *annotations}
    spec:
      group: gateway.networking.k8s.io
      scope: Namespaced
      names: {kind: TCPRoute, plural: tcproutes, categories: [gateway-api]}
      versions:
        - &tcproutes
          <<: *v1
          storage: false  # upstream's earlier releases lack v1, and must have the stored version
          schema:
            openAPIV3Schema:
              description: Which Services get the connections to a TCP listener.
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [rules]
                  properties:
                    parentRefs: *parentRefs
                    rules: *streamRules
                status: *routeStatus
        - {<<: *tcproutes, name: v1alpha2, storage: true}

  - <<: *definition
    metadata: {name: backendtlspolicies.gateway.networking.k8s.io, annotations: *annotations}
    spec:
      group: gateway.networking.k8s.io
      scope: Namespaced
      names: {kind: BackendTLSPolicy, plural: backendtlspolicies, shortNames: [btlspolicy], categories: [gateway-api]}
      versions:
        - &backendtlspolicies
          <<: *v1
          schema:
            openAPIV3Schema:
              description: Makes Gateways use TLS to a Service, and verify its certificate.
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [targetRefs, validation]
                  properties:
                    options: {type: object, additionalProperties: *text, description: For other controllers.}
                    targetRefs:
                      <<: *list
                      minItems: 1
                      items:
                        type: object
                        required: [group, kind, name]
                        properties: {group: *group, kind: *name, name: *name, sectionName: *name}
                    validation:
                      type: object
                      required: [hostname]
                      properties:
                        hostname: *oneHost
                        wellKnownCACertificates: *name
                        caCertificateRefs:
                          type: array
                          maxItems: 8
                          items:
                            type: object
                            required: [group, kind, name]
                            properties: {group: *group, kind: *name, name: *name}
                        subjectAltNames:
                          type: array
                          maxItems: 5
                          items:
                            type: object
                            required: [type]
                            properties: {type: {type: string, enum: [Hostname, URI]}, hostname: *hostname, uri: *name}
                status:
                  type: object
                  properties:
                    ancestors:
                      <<: *list
                      items:
                        type: object
                        required: [ancestorRef, controllerName]
                        properties: {ancestorRef: *parentRef, controllerName: *name, conditions: *conditions}
        - {<<: *backendtlspolicies, name: v1alpha3, storage: false}
