# The driver for Kubernetes (docs/kubernetes.md). Set the three values below, then: kubectl apply -k .
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

images:
  # Where you have put Mortar's image.
  - name: mortar
    newName: registry.example/mortar
    newTag: 0.1.0

configMapGenerator:
  - name: mortar-csi
    literals:
      # Servers of the pool, asked in this order.
      - SERVERS=gfs1,gfs2,gfs3
      # Mortar's volumes that hold the folders. The first is the default.
      - VOLUMES=kube

namespace: mortar-csi
resources:
  - driver.yaml
  - rbac.yaml
  - controller.yaml
  - node.yaml
  - keeper.yaml
