apiVersion: v1
kind: ConfigMap
metadata: {name: Bad_Name}
