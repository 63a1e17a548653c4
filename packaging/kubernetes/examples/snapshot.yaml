# A snapshot of the claim in shared.yaml, and a new claim that begins as a copy of it.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: mortar
driver: mortar.csi
deletionPolicy: Delete
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: before
spec:
  volumeSnapshotClassName: mortar
  source: {persistentVolumeClaimName: shared}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: restored
spec:
  storageClassName: mortar
  accessModes: [ReadWriteMany]
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: before}
  resources:
    requests: {storage: 1Gi}
