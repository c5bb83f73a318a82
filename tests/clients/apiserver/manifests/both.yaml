apiVersion: v1
kind: ConfigMap
metadata: {name: first, labels: {set: ours}}
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: w}
