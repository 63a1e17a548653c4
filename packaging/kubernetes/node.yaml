# Answers the kubelet. It may be restarted and upgraded at any time: the mounts belong to the keeper.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: mortar-csi-node
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: mortar-csi-node}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mortar-csi-node}
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
        - operator: Exists
      containers:
        - name: mortar
          image: mortar
          args:
            - csi
            - node
            - --endpoint=unix:///csi/csi.sock
            - --servers=$(SERVERS)
            - --node-id=$(NODE_NAME)
            - --brick-host=$(BRICK_HOST)
            - --keeper=/csi/keeper.sock
            - --state-dir=/csi
          envFrom:
            - configMapRef: {name: mortar-csi}
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            # If the bricks are named by addresses, take status.hostIP.
            - name: BRICK_HOST
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          securityContext: {privileged: true}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
        - name: registrar
          image: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.13.0
          args:
            - --csi-address=/csi/csi.sock
            - --kubelet-registration-path=/var/lib/kubelet/plugins/mortar.csi/csi.sock
          # With SELinux, only a privileged container may use the socket of another.
          securityContext: {privileged: true}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: registry, mountPath: /registration}
      volumes:
        - name: plugin
          hostPath: {path: /var/lib/kubelet/plugins/mortar.csi, type: DirectoryOrCreate}
        - name: registry
          hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}
        - name: kubelet
          hostPath: {path: /var/lib/kubelet, type: Directory}
