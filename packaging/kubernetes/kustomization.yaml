# kubectl apply --kustomize packaging/kubernetes. See docs/operate/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [kvraft.yaml, certificates.yaml] # for etcd's clients, add kvetcd.yaml
images:
  - {name: kvraft, newName: kvraft, newTag: latest} # where you have pushed the image
