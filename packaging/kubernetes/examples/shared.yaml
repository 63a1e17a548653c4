# A claim, and three pods that append to one file in it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: shared
spec:
  storageClassName: mortar
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 1Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: writers
spec:
  replicas: 3
  selector:
    matchLabels: {app: writers}
  template:
    metadata:
      labels: {app: writers}
    spec:
      containers:
        - name: writer
          image: busybox:1.37
          # It exits at an error, because only a restarted container gets a replaced mount.
          command: [sh, -c, 'trap exit TERM; while hostname >>/data/log; do sleep 1; done']
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: shared}
