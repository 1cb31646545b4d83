# kubectl apply --kustomize packaging/kubernetes. See docs/operate/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
# Without cert-manager, remove certificates.yaml. For etcd's clients, add kvetcd.yaml.
resources: [kvraft.yaml, keep-pods.yaml, certificates.yaml]
images:
  - name: kvraft
    # Where you have pushed the image.
    newName: kvraft
    # A version, because a machine does not pull a tag again that it already has.
    newTag: 0.5.0
