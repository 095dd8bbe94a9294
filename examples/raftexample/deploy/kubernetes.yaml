# Three nodes in Kubernetes 1.28 or later, where the ordinals of a StatefulSet may begin with 1 and pods know theirs.
#
# Build the image in the root of the checkout. Load it into the cluster (`kind load docker-image`, `minikube image load`), or
# push it to your registry and change `image` below:
#
#   docker build --tag raftexample:local --file examples/raftexample/deploy/Dockerfile .
#
# Then the certificates. Keep ca.key: whoever has it can pose as any node.
#
#   NAMES=raftexample,raftexample-1.raftexample,raftexample-2.raftexample,raftexample-3.raftexample,raftexample-clients
#   raftexample ctl certs certs --nodes 3 --hosts $NAMES
#   mv certs/ca.key somewhere-safe
#   kubectl create secret generic raftexample-certs --from-file=certs
#   kubectl apply -f kubernetes.yaml
#
# Then ask the cluster from inside, or open https://localhost:9121/-/dashboard with the token in certs/operator.token:
#
#   kubectl exec -i raftexample-1 -- raftexample ctl status --token-file /dev/stdin < certs/operator.token
#   kubectl port-forward service/raftexample-clients 9121
#
# With that port, this makes a backup, which restore.yaml restores:
#
#   raftexample ctl --endpoints https://localhost:9121 --ca-file certs/ca.pem --token-file certs/operator.token backup store.backup
#
# These three bootstrap the cluster, which serves once all of them have started. More `replicas` do not join by
# themselves: see examples/raftexample/operating.md.
apiVersion: v1
kind: Service
metadata:
  name: raftexample
  labels: {app: raftexample}
spec:
  clusterIP: None
  # Nodes have to find each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector: {app: raftexample}
  ports:
    - {name: nodes, port: 9021}
    - {name: clients, port: 9121}
---
apiVersion: v1
kind: Service
metadata:
  name: raftexample-clients
  labels: {app: raftexample}
spec:
  selector: {app: raftexample}
  ports:
    - {name: clients, port: 9121}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftexample
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: raftexample}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftexample
  labels: {app: raftexample}
spec:
  serviceName: raftexample
  replicas: 3
  ordinals: {start: 1}
  # One alone is never ready: the next must not wait for it.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: raftexample}
  template:
    metadata:
      labels: {app: raftexample}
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
            matchLabels: {app: raftexample}
      containers:
        - name: node
          image: raftexample:local
          imagePullPolicy: IfNotPresent
          env:
            - name: RAFTEXAMPLE_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: RAFTEXAMPLE_CLUSTER
              value: 1=raftexample-1.raftexample:9021,2=raftexample-2.raftexample:9021,3=raftexample-3.raftexample:9021
            - {name: RAFTEXAMPLE_LISTEN, value: "0.0.0.0:9021"}
            - {name: RAFTEXAMPLE_BIND, value: 0.0.0.0}
            - {name: RAFTEXAMPLE_CLIENT_URL, value: "https://raftexample-$(RAFTEXAMPLE_ID).raftexample:9121"}
            - {name: RAFTEXAMPLE_DATA_DIR, value: /data/node}
            - {name: RAFTEXAMPLE_CERT_FILE, value: /certs/node.pem}
            - {name: RAFTEXAMPLE_KEY_FILE, value: /certs/node.key}
            - {name: RAFTEXAMPLE_TRUSTED_CA_FILE, value: /certs/ca.pem}
            - {name: RAFTEXAMPLE_TOKENS_FILE, value: /certs/tokens}
            - {name: RAFTEXAMPLE_PEER_CERT_FILE, value: /certs/node.pem}
            - {name: RAFTEXAMPLE_PEER_KEY_FILE, value: /certs/node.key}
            - {name: RAFTEXAMPLE_PEER_TRUSTED_CA_FILE, value: /certs/ca.pem}
            - {name: RAFTEXAMPLE_LOG_FORMAT, value: json}
            # For ctl, inside of the pods.
            - {name: RAFTEXAMPLE_ENDPOINTS, value: "https://raftexample-$(RAFTEXAMPLE_ID).raftexample:9121"}
            - {name: RAFTEXAMPLE_CA_FILE, value: /certs/ca.pem}
          ports:
            - {name: nodes, containerPort: 9021}
            - {name: clients, containerPort: 9121}
          startupProbe:
            httpGet: {path: /-/health, port: clients, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /-/health, port: clients, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /-/ready, port: clients, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 2
          lifecycle:
            preStop:
              # Services need a moment to send clients elsewhere.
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
            # Each pod gets its own key alone. Kubernetes never updates a file that is mounted by subPath, so after
            # you change the Secret, run `kubectl rollout restart statefulset/raftexample`.
            - {name: certs, mountPath: /certs/node.pem, subPathExpr: node-$(RAFTEXAMPLE_ID).pem, readOnly: true}
            - {name: certs, mountPath: /certs/node.key, subPathExpr: node-$(RAFTEXAMPLE_ID).key, readOnly: true}
            - {name: certs, mountPath: /certs/ca.pem, subPath: ca.pem, readOnly: true}
            - {name: certs, mountPath: /certs/tokens, subPath: tokens, readOnly: true}
      volumes:
        - name: certs
          secret: {secretName: raftexample-certs, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
