# For docs/experiments.md: asks the Service `web` by its name five times a second, and logs each result.
apiVersion: v1
kind: Pod
metadata:
  name: watcher
spec:
  terminationGracePeriodSeconds: 1
  affinity:
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {app: web}
  containers:
    - name: watcher
      image: busybox
      command:
        - sh
        - -c
        - while sleep 0.2; do timeout 5 wget -qO /dev/null web:8080 && echo answered || echo failed; done 2> /dev/null
