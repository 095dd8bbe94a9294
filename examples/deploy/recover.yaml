# Only after the volumes of a quorum are lost for good: writes that only they had are gone. Read docs/operating.md first.
# With all pods stopped, and the name of the one that has the data in place of shop-2:
#
#   sed s/SURVIVOR/shop-2/ recover.yaml | kubectl create -f -
#
# Once it has succeeded, delete the volume claims of all other pods, before any of them starts.
apiVersion: batch/v1
kind: Job
metadata:
  name: shop-recover
spec:
  backoffLimit: 0
  template:
    # Without the label app: shop, or the Services and the disruption budget would count it as a replica.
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
        - name: recover
          image: shop:local
          imagePullPolicy: IfNotPresent
          command: [pyraft, recover, /data/node, --yes]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-SURVIVOR}
