# Three replicas; see docs/deploying.md. Build the image as the Dockerfile says. Load it into the cluster
# (`kind load docker-image`), or push it to your registry and change `image` here and in the jobs. Then:
#
#   env/bin/pyraft secret | kubectl create secret generic shop --from-file=value=/dev/stdin
#   kubectl apply -f kubernetes.yaml
#   kubectl exec shop-0 -- pyraft status --check
apiVersion: v1
kind: Service
metadata:
  # Not "shop": while a pod has no record, shop-0.shop would be looked up on the internet.
  name: shop-nodes
  labels: {app: shop}
spec:
  clusterIP: None
  # Replicas have to find each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector: {app: shop}
  ports:
    - {name: nodes, port: 9021}
    - {name: clients, port: 8021}
    - {name: admin, port: 9121}
---
apiVersion: v1
kind: Service
metadata:
  name: shop
  labels: {app: shop}
spec:
  selector: {app: shop}
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  # A replacement pod is ready only once it votes, so the next eviction waits for that.
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop
  labels: {app: shop}
spec:
  serviceName: shop-nodes
  replicas: 3
  # One alone is never ready, at the first start or after an outage: the next must not wait for it.
  podManagementPolicy: Parallel
  # Scaling to zero, as a restore and a recovery do, must lose no data.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          # Otherwise a tainted machine counts as one without a replica, and no other machine gets a second one.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: shop}
      containers:
        - name: shop
          image: shop:local
          imagePullPolicy: IfNotPresent
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: PYRAFT_FOUNDERS, value: "shop-0.shop-nodes:9021,shop-1.shop-nodes:9021,shop-2.shop-nodes:9021"}
            - {name: PYRAFT_ADVERTISE, value: "$(POD_NAME).shop-nodes:9021"}
            - {name: PYRAFT_LISTEN, value: "0.0.0.0:9021"}
            - {name: PYRAFT_SECRET_FILE, value: /secret/value}
            - {name: PYRAFT_DATA_DIR, value: /data/node}
            - {name: PYRAFT_CLIENT_LISTEN, value: "0.0.0.0:8021"}
            - {name: PYRAFT_ADMIN_LISTEN, value: "0.0.0.0:9121"}
            # Change it to "no" after the first start. Then the loss of all volumes cannot pass for another one.
            - {name: PYRAFT_NEW_CLUSTER, value: "yes"}
          ports:
            - {name: http, containerPort: 8000}
            - {name: clients, containerPort: 8021}
            - {name: nodes, containerPort: 9021}
            - {name: admin, containerPort: 9121}
          startupProbe:
            httpGet: {path: /-/health, port: admin, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          # Not /-/ready: a replica that waits for the others must not be restarted.
          livenessProbe:
            httpGet: {path: /-/health, port: admin, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /-/ready, port: admin, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 3
          lifecycle:
            preStop:
              # The Service needs a moment to send requests elsewhere.
              exec: {command: [sleep, "5"]}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            # No subPath: such a file never follows the Secret.
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: shop, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
