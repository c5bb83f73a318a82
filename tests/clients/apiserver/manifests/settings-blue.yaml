apiVersion: v1
kind: ConfigMap
metadata: {name: settings, labels: {set: ours}}
data: {colour: blue, size: "2"}
