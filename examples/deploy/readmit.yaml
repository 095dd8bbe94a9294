# Only to go back to the data from before a recovery: writes since then are gone. Read docs/operating.md first.
# With all pods stopped, for each pod that has its old volume and names the recovery in its log:
#
#   for pod in shop-0 shop-1; do sed s/REPLICA/$pod/ readmit.yaml | kubectl create -f -; done
#
# Once all have succeeded, delete the volume claims of the recovered pod and of all that joined it. Then start the pods.
apiVersion: batch/v1
kind: Job
metadata:
  name: readmit-REPLICA
  labels: {task: shop-readmit}
spec:
  backoffLimit: 0
  template:
    # Without the label app: shop, or the Services and the disruption budget would count it as a replica.
    metadata:
      labels: {task: shop-readmit}
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: readmit
          image: shop:local
          imagePullPolicy: IfNotPresent
          command: [pyraft, readmit, /data/node, --yes]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-REPLICA}
