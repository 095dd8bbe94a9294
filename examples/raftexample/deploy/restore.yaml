# Restores a backup into new volumes for kubernetes.yaml. Writes since the backup are gone.
#
# Check the file first, on your own machine. Then delete what is left of the old store:
#
#   raftexample restore store.backup --data-dir check && rm -r check
#   kubectl delete statefulset raftexample --ignore-not-found --cascade=foreground
#   kubectl delete pvc data-raftexample-1 data-raftexample-2 data-raftexample-3 --ignore-not-found
#
# Create each member's volume with a pod that holds it, and send the file to each. Go on only if all three succeed:
#
#   for ID in 1 2 3; do sed s/MEMBER/$ID/g restore.yaml | kubectl create -f -; done
#   kubectl wait --for=condition=Ready pod --selector app=raftexample-restore --timeout 5m
#   for ID in 1 2 3; do kubectl exec -i raftexample-restore-$ID -- raftexample restore /dev/stdin < store.backup; done
#
#   kubectl delete pod --selector app=raftexample-restore
#   kubectl apply -f kubernetes.yaml
#
# Never make this an init container. It would also restore a volume that is emptied later, and begin a second history.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  # The StatefulSet adopts a claim with this name.
  name: data-raftexample-MEMBER
  labels: {app: raftexample}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 8Gi}
---
apiVersion: v1
kind: Pod
metadata:
  name: raftexample-restore-MEMBER
  # Not app: raftexample, or the Services and the disruption budget would count it as a node.
  labels: {app: raftexample-restore}
spec:
  restartPolicy: Never
  enableServiceLinks: false
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  # A local volume stays on the machine of its first pod, so spread these as the nodes are.
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: kubernetes.io/hostname
      whenUnsatisfiable: DoNotSchedule
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels: {app: raftexample-restore}
  containers:
    - name: restore
      image: raftexample:local
      imagePullPolicy: IfNotPresent
      command: [sleep, infinity]
      # As in kubernetes.yaml.
      env:
        - {name: RAFTEXAMPLE_ID, value: "MEMBER"}
        - name: RAFTEXAMPLE_CLUSTER
          value: 1=raftexample-1.raftexample:9021,2=raftexample-2.raftexample:9021,3=raftexample-3.raftexample:9021
        - {name: RAFTEXAMPLE_DATA_DIR, value: /data/node}
      resources:
        requests: {cpu: 500m, memory: 512Mi}
        limits: {memory: 1Gi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-raftexample-MEMBER}
