# An idle pod with the volume of a stopped node, in which you can run `kvnode recover`.
# See docs/operate/kubernetes.md.
apiVersion: v1
kind: Pod
metadata: {name: recover, namespace: kvraft}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: recover
      image: kvraft # that of the StatefulSet
      imagePullPolicy: IfNotPresent
      # The image has no `sleep`, so this waits for a node that never comes.
      command: [kvcli, wait, --timeout=24h]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-kvraft-0}
