# A cluster of three peers, and one address for clients.
#
#   deploy/kubernetes/secrets | kubectl create -f -              # creates keys, a certificate and a token
#   kubectl apply -f deploy/kubernetes/evenkeel.yaml
#   kubectl exec evenkeel-0 -- evenkeel peers
#
# `deploy/package image` builds the image; push it to a registry that your cluster can use, and set its name in `image` below.
apiVersion: v1
kind: ConfigMap
metadata:
  name: evenkeel
  labels: { app: evenkeel }
data:
  evenkeel.toml: |
    # Prometheus and the probes of Kubernetes connect from other machines, so the API needs TLS and users.
    [api]
    listen = "[::]:8080"            # IPv6 and IPv4, here and below. On machines without IPv6, write 0.0.0.0 instead of [::]
      [api.tls]
      certificates = { certificate_file = "/keys/api.pem", key_file = "/keys/api.key" }
      default = "evenkeel-peers"      # for probes, which request no name
      [[api.user]]
      name = "prometheus"
      role = "viewer"
      token_sha256_file = "/keys/prometheus.sha256"

    [[listener]]
    name = "web"
    listen = "[::]:8000"
    buffer_responses = true
    protocol = "http"
    pool = "web"
    health_path = "/-/health"       # for the readinessProbe: 200 while this peer has a usable node

    [[pool]]
    name = "web"
      [[pool.node]]
      id = "web"
      address = "web.default.svc.cluster.local:80"    # your own Service
---
# The peers find each other through this Service, and Prometheus finds them through its port `api`. It includes pods that are not ready, because
# the peers have to connect to each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: evenkeel-peers
  labels: { app: evenkeel }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: evenkeel }
  ports:
    - { name: cluster, port: 7940, protocol: UDP }
    - { name: api, port: 8080 }
---
apiVersion: v1
kind: Service
metadata:
  name: evenkeel
  labels: { app: evenkeel }
spec:
  type: LoadBalancer
  # Keeps the address of the client. Otherwise, peers see the address of a Kubernetes node.
  externalTrafficPolicy: Local
  selector: { app: evenkeel }
  ports:
    - { name: http, port: 80, targetPort: http }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: evenkeel
  labels: { app: evenkeel }
spec:
  serviceName: evenkeel-peers
  replicas: 3
  # All peers have to start at the same time, because the first election needs all of them.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: evenkeel }
  template:
    metadata:
      labels: { app: evenkeel }
    spec:
      # A peer that shuts down announces it for 10 s, see below, and then waits up to 30 s for active requests.
      terminationGracePeriodSeconds: 45
      # With this and the securityContext of the container, the pods meet the Pod Security Standard `restricted`.
      securityContext:
        { runAsNonRoot: true, runAsUser: 997, runAsGroup: 997, fsGroup: 997, seccompProfile: { type: RuntimeDefault } }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: evenkeel } }
      containers:
        - name: evenkeel
          image: evenkeel:0.4.0
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - { name: EVENKEEL_CLUSTER_LISTEN, value: "[::]:7940" }
            - { name: EVENKEEL_CLUSTER_ADVERTISE, value: "$(POD_IP)" }
            - { name: EVENKEEL_CLUSTER_SEEDS, value: "evenkeel-peers:7940" }
            # The seed resolves to all pods. The cluster starts when three peers know each other, and they become the electors.
            - { name: EVENKEEL_CLUSTER_EXPECT, value: "3" }
            - { name: EVENKEEL_CLUSTER_KEY_FILE, value: /keys/cluster.key }
            # A pod that shuts down gets new connections until Kubernetes and the load balancer have noticed. It accepts them for this time.
            - { name: EVENKEEL_PEER_ANNOUNCE, value: 10s }
          ports:
            - { name: http, containerPort: 8000 }
            - { name: cluster, containerPort: 7940, protocol: UDP }
            - { name: api, containerPort: 8080 }
          # Checks only the peer itself. `evenkeel health` also fails if a node is down, which a restart does not solve.
          startupProbe:
            httpGet: { path: /health, port: api, scheme: HTTPS }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 12
          livenessProbe:
            httpGet: { path: /health, port: api, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          readinessProbe:
            httpGet: { path: /-/health, port: http }
            periodSeconds: 2
            failureThreshold: 2
          resources:
            requests: { cpu: 250m, memory: 128Mi }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: settings, mountPath: /etc/evenkeel }
            - { name: keys, mountPath: /keys }
            - { name: data, mountPath: /var/lib/evenkeel }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: settings, configMap: { name: evenkeel } }
        - name: keys
          projected:
            defaultMode: 288          # 0440
            sources:
              - secret: { name: evenkeel-cluster }
              - secret: { name: evenkeel-api }
        - { name: tmp, emptyDir: {} }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 2Gi } }
---
# Keeps at least two of the three peers running, so that they can elect a leader.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: evenkeel
  labels: { app: evenkeel }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: evenkeel }
