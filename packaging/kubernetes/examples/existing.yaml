# The directory /uploads of the volume web, which exists already, as a claim.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: uploads
spec:
  accessModes: [ReadWriteMany]
  # Kubernetes wants a size. The driver does not use it.
  capacity: {storage: 100Gi}
  persistentVolumeReclaimPolicy: Retain
  csi:
    driver: mortar.csi
    volumeHandle: "web:/uploads"
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: uploads
spec:
  storageClassName: ""
  volumeName: uploads
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 100Gi}
