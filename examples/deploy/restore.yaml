# Only after all volumes are lost: writes since the backup are gone. Read docs/operating.md first.
# With all pods stopped, and the name of a backup in $BACKUP:
#
#   sed s/CHOSEN/$BACKUP/ restore.yaml | kubectl create -f -
apiVersion: batch/v1
kind: Job
metadata:
  name: shop-restore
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
        - name: restore
          image: shop:local
          imagePullPolicy: IfNotPresent
          # --name is PYRAFT_CLUSTER, and the list is PYRAFT_FOUNDERS.
          command:
            - sh
            - -c
            - >-
              ls -l /backups &&
              pyraft restore /backups/CHOSEN /data/node --name pyraft --node shop-0.shop-nodes:9021
              shop-0.shop-nodes:9021,shop-1.shop-nodes:9021,shop-2.shop-nodes:9021
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: backups, mountPath: /backups, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-shop-0}
        - name: backups
          persistentVolumeClaim: {claimName: shop-backups}
