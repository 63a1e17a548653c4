# Makes, copies, expands and deletes folders. Pods that have their volumes do not depend on it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mortar-csi-controller
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: mortar-csi-controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mortar-csi-controller}
    spec:
      serviceAccountName: mortar-csi-controller
      priorityClassName: system-cluster-critical
      nodeSelector: {kubernetes.io/os: linux}
      # Bricks see the node's address, as they do for the pods' mounts.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: mortar
          image: mortar
          args:
            - csi
            - controller
            - --endpoint=unix:///csi/csi.sock
            - --servers=$(SERVERS)
            - --volumes=$(VOLUMES)
            - --state-dir=/state
          envFrom:
            - configMapRef: {name: mortar-csi}
          env:
            # The controller has the key of its node, so a new pod is no new host.
            - {name: MORTAR_KEY_DIR, value: /keys}
          # It mounts the volumes, for itself alone.
          securityContext: {privileged: true}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: state, mountPath: /state}
            - {name: keys, mountPath: /keys}
        - name: provisioner
          image: registry.k8s.io/sig-storage/csi-provisioner:v5.2.0
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=120s]
          # With SELinux, only a privileged container may use the socket of another.
          securityContext: {privileged: true}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        - name: resizer
          image: registry.k8s.io/sig-storage/csi-resizer:v1.13.2
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=120s, --handle-volume-inuse-error=false]
          securityContext: {privileged: true}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        - name: snapshotter
          image: registry.k8s.io/sig-storage/csi-snapshotter:v8.2.0
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=120s]
          securityContext: {privileged: true}
          volumeMounts:
            - {name: socket, mountPath: /csi}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: state, emptyDir: {}}
        - name: keys
          hostPath: {path: /var/lib/kubelet/plugins/mortar.csi/keys, type: DirectoryOrCreate}
