# Holds the processes of a node's mounts. Drain the node before you delete this pod: its mounts die with it.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: mortar-csi-keeper
spec:
  # A new image or a changed manifest never replaces a running keeper.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: mortar-csi-keeper}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mortar-csi-keeper}
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
        - operator: Exists
      # After SIGTERM the keeper stays while it has mounts, for at most this long.
      terminationGracePeriodSeconds: 600
      # The connections to the bricks outlive a restart of the pods' network.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # A mount reads the supplementary groups of its callers, fsGroup among them, from /proc.
      hostPID: true
      containers:
        - name: mortar
          image: mortar
          args: [csi, keeper, --socket=/csi/keeper.sock]
          env:
            # The node keeps its key when the pod is replaced.
            - {name: MORTAR_KEY_DIR, value: /csi/keys}
          securityContext: {privileged: true}
          # No limit for memory and no liveness probe: either could end all mounts of the node.
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: mounts, mountPath: /run/mortar/mounts}
      volumes:
        - name: plugin
          hostPath: {path: /var/lib/kubelet/plugins/mortar.csi, type: DirectoryOrCreate}
        - name: kubelet
          hostPath: {path: /var/lib/kubelet, type: Directory}
        # The mounts' control sockets, for `mortar trace` and `mortar metrics` on the node.
        - name: mounts
          hostPath: {path: /run/mortar/mounts, type: DirectoryOrCreate}
