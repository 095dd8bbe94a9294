# A backup every six hours; see docs/deploying.md.
#
#   kubectl apply -f backup.yaml
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: shop-backups
spec:
  # Add a storageClassName whose disks do not fail with the replicas', and which all machines can mount.
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 20Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: shop-backup
spec:
  schedule: "0 */6 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A job that hangs would hold back all later ones.
      activeDeadlineSeconds: 3600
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
            - name: backup
              image: shop:local
              imagePullPolicy: IfNotPresent
              command: [sh, backup.sh, /backups]
              env:
                - {name: PYRAFT_ADMIN, value: "shop-0.shop-nodes:9121,shop-1.shop-nodes:9121,shop-2.shop-nodes:9121"}
                - {name: PYRAFT_SECRET_FILE, value: /secret/value}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: secret, mountPath: /secret, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: shop-backups}
            - name: secret
              secret: {secretName: shop, defaultMode: 0440}
