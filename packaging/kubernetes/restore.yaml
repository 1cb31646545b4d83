# A new volume for kvraft-0, and a pod that restores a backup from its standard input into it.
# See docs/operate/kubernetes.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-kvraft-0
  namespace: kvraft
  labels: {app.kubernetes.io/name: kvraft}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 4Gi}
---
apiVersion: v1
kind: Pod
metadata: {name: restore, namespace: kvraft}
spec:
  restartPolicy: Never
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
    - name: restore
      image: kvraft # that of the StatefulSet
      imagePullPolicy: IfNotPresent
      args: [restore, --backup=-, --data-dir=/data/node, "--new-cluster=kvraft-0=kvraft-0.peers.kvraft.svc:7217"]
      stdin: true
      stdinOnce: true
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-kvraft-0}
