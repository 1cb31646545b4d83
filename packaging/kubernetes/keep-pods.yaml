# Refuses a manifest with fewer replicas than the StatefulSet has, as when you have grown it with
# `kubectl scale` and apply these files later. The stopped pods would still be members, so the
# cluster could lose its majority. `kubectl scale` can still lower the number.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: kvraft-keep-pods}
spec:
  matchConstraints:
    objectSelector:
      matchLabels: {app.kubernetes.io/name: kvraft}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], operations: [UPDATE]}
  validations:
    - expression: object.spec.replicas >= oldObject.spec.replicas
      messageExpression: >-
        'this would stop pods that may be members of the cluster. Set `replicas: ' +
        string(oldObject.spec.replicas) + '` in kvraft.yaml. To shrink the cluster, first run ' +
        '`kvcli member remove`, and then `kubectl scale`'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: kvraft-keep-pods}
spec:
  policyName: kvraft-keep-pods
  validationActions: [Deny]
