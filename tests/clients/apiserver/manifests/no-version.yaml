kind: ConfigMap
metadata: {name: x}
