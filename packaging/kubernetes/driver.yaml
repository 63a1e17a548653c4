apiVersion: v1
kind: Namespace
metadata:
  name: mortar-csi
  labels:
    # The driver's pods mount file systems.
    pod-security.kubernetes.io/enforce: privileged
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: mortar.csi
spec:
  attachRequired: false
  # The kubelet gives a volume's files to the fsGroup of a pod that has one.
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: mortar
provisioner: mortar.csi
allowVolumeExpansion: true
reclaimPolicy: Delete
mountOptions: [nosuid, nodev]
