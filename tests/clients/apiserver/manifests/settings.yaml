apiVersion: v1
kind: ConfigMap
metadata: {name: settings, labels: {set: ours}}
data: {colour: red}
